//! The certificates that a node uses, kept up to date with their files.
//!
//! The files are compared by content, so it does not matter how they are replaced: in place, by a rename, or by
//! swapping a symbolic link as Kubernetes does. New connections get the new certificates, and open ones stay open.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_raft::grpc::Tls as ClusterTls;
use millrace_server_base::env::Env;
use millrace_server_base::process::Reloads;
use millrace_server_base::tls::{self, Tls};
use millrace_server_cluster::{identity, read_tls};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::NodeError;
use crate::config::{ClusterConfig, NodeConfig, TlsConfig};
use crate::telemetry::conditions::certificate::{self, Certificate};

/// Time between two looks at the files. A change counts once two looks have found the same.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The files are followed until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Certificates {
    /// `None` without TLS on the client port.
    pub clients: Option<Tls>,
    /// `None` without TLS between nodes.
    pub cluster: Option<ClusterTls>,
    expiries: Vec<Expiries>,
    _following: Option<Arc<AbortOnDropHandle<()>>>,
}

/// Of the certificates in use from one set of files.
type Expiries = Arc<Mutex<Vec<Certificate>>>;
/// The bytes of each file; `None` if it cannot be read.
type Contents = Vec<Option<Vec<u8>>>;

impl Certificates {
    pub fn load(config: &NodeConfig, env: &Env) -> Result<Self, NodeError> {
        let (mut followed, reloads) = (Vec::new(), env.process.reloads());
        let cluster = config.cluster.as_ref();
        let cluster = match cluster.and_then(|cluster| Some((cluster, cluster.tls.as_ref()?))) {
            None => None,
            Some((cluster, tls)) => {
                let files = Files::new(
                    vec![tls.authority.clone(), tls.certificate.clone()],
                    tls.key.clone(),
                );
                let tls = read_tls(tls)?;
                followed.push((files, Port::Cluster(tls.clone(), Box::new(cluster.clone()))));
                Some(tls)
            }
        };
        let clients = match &config.tls {
            TlsConfig::Files { cert, key } => {
                let files = Files::new(vec![cert.clone()], key.clone());
                let tls = Tls::from_files(cert, key)?;
                followed.push((files, Port::Clients(tls.clone())));
                Some(tls)
            }
            other => tls::acceptor(other)?,
        };
        let expiries = followed.iter().map(|(files, _)| files.expiries.clone()).collect();
        let following = (!followed.is_empty()).then(|| tokio::spawn(follow(followed, reloads, env.clone())));
        Ok(Self {
            clients,
            cluster,
            expiries,
            _following: following.map(|task| Arc::new(AbortOnDropHandle::new(task))),
        })
    }

    /// When the certificates in use expire.
    pub fn in_use(&self) -> Vec<Certificate> {
        self.expiries.iter().flat_map(|of| of.lock().clone()).collect()
    }
}

async fn follow(mut followed: Vec<(Files, Port)>, mut reloads: Reloads, env: Env) {
    loop {
        let asked = tokio::time::timeout(LOOK_INTERVAL, reloads.next()).await.is_ok();
        let now_ms = env.now_ms();
        // The files may be on a network volume that is slow to answer.
        let looked = tokio::task::spawn_blocking(move || {
            for (files, port) in &mut followed {
                files.look(port, asked, now_ms);
            }
            followed
        });
        match looked.await {
            Ok(back) => followed = back,
            // The runtime is shutting down, or the panic has been reported.
            Err(_) => return,
        }
    }
}

/// Where a set of files is used.
enum Port {
    Clients(Tls),
    Cluster(ClusterTls, Box<ClusterConfig>),
}

/// Files that are only valid together.
struct Files {
    /// The last one holds the key, the others hold certificates.
    paths: Vec<PathBuf>,
    /// At the last look.
    seen: Contents,
    /// At the last attempt to load them, whether or not it succeeded.
    tried: Contents,
    /// Of the node's own certificate in use.
    validity: Option<Range<u64>>,
    /// The files were last put off for their dates, which has been logged.
    put_off: Contents,
    expiries: Expiries,
}

impl Files {
    /// Call it before the files are first loaded, so that no change is missed.
    fn new(mut paths: Vec<PathBuf>, key: PathBuf) -> Self {
        paths.push(key);
        let seen = contents(&paths);
        Self {
            expiries: Arc::new(Mutex::new(expiries(&paths))),
            tried: seen.clone(),
            validity: certificate::validity_of_first(&paths[paths.len() - 2]),
            put_off: Contents::new(),
            seen,
            paths,
        }
    }

    /// Loads the files if they have changed and settled, or at once if a reload was `asked` for.
    fn look(&mut self, port: &Port, asked: bool, now_ms: u64) {
        let before = std::mem::replace(&mut self.seen, contents(&self.paths));
        if !asked && (self.seen != before || self.seen == self.tried) {
            return;
        }
        let own = &self.paths[self.paths.len() - 2];
        let (certificate, validity) = (own.display(), certificate::validity_of_first(own));
        // Peers would reject it. Later looks try again: it may become valid, and the one in use expires.
        if self.validity.as_ref().is_some_and(|old| old.contains(&now_ms))
            && validity.as_ref().is_some_and(|new| !new.contains(&now_ms))
        {
            if asked || self.put_off != self.seen {
                self.put_off.clone_from(&self.seen);
                tracing::warn!(%certificate, "the new TLS certificate is expired or not yet valid; keeping the previous one");
            }
            return;
        }
        let loaded = self.load(port, now_ms);
        let expiries = expiries(&self.paths);
        // What was checked may not be what was loaded. Later looks try again.
        if contents(&self.paths) != self.seen {
            return;
        }
        self.tried.clone_from(&self.seen);
        match loaded {
            Ok(install) => {
                install();
                self.validity = validity;
                *self.expiries.lock() = expiries;
                tracing::info!(%certificate, "reloaded the TLS certificate");
            }
            Err(error) => {
                tracing::warn!(%certificate, %error, "failed to reload the TLS certificate; keeping the previous one");
            }
        }
    }

    /// Checks the files as a start does. Returns what puts them into use.
    fn load(&self, port: &Port, now_ms: u64) -> Result<Box<dyn FnOnce()>, NodeError> {
        match port {
            Port::Clients(tls) => {
                let (tls, new) = (tls.clone(), Tls::from_files(&self.paths[0], &self.paths[1])?);
                Ok(Box::new(move || tls.replace(&new)))
            }
            Port::Cluster(tls, config) => {
                identity::check(config, now_ms)?;
                let files = config.tls.as_ref().expect("only followed with TLS");
                let (tls, new) = (tls.clone(), read_tls(files)?);
                Ok(Box::new(move || tls.replace(&new)))
            }
        }
    }
}

fn contents(paths: &[PathBuf]) -> Contents {
    paths.iter().map(|path| std::fs::read(path).ok()).collect()
}

fn expiries(paths: &[PathBuf]) -> Vec<Certificate> {
    let certificates = paths[..paths.len() - 1].iter();
    certificates.filter_map(|path| certificate::read(path)).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// Writes a certificate and its key into `dir`, and returns when it expires.
    fn write(dir: &Path, year: i32) -> u64 {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
        certificate::read(&dir.join("cert.pem")).unwrap().ends_ms
    }

    /// Looks at the files in `dir`, and tells when the certificate in use expires.
    fn follower(dir: &Path) -> impl FnMut(bool) -> u64 + use<> {
        let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
        let port = Port::Clients(Tls::from_files(&cert, &key).unwrap());
        let mut files = Files::new(vec![cert], key);
        move |asked| {
            files.look(&port, asked, 0);
            files.expiries.lock()[0].ends_ms
        }
    }

    #[test]
    fn a_swapped_link_is_followed_once_it_has_settled_or_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let swap = |to: &str| {
            std::os::unix::fs::symlink(to, at("next")).unwrap();
            fs::rename(at("next"), at("data")).unwrap();
        };
        let (old, new) = (write(&at("old"), 2100), write(&at("new"), 2101));
        swap("old");
        let mut look = follower(&at("data"));
        swap("new");
        assert_eq!([look(false), look(false)], [old, new]);
        swap("old");
        assert_eq!(look(true), old);
    }

    #[test]
    fn a_valid_certificate_is_kept_while_the_new_one_is_expired_or_not_yet_valid() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let ms = |year| date_time_ymd(year, 1, 1).unix_timestamp() as u64 * 1000;
        let old = write(dir.path(), 2100);
        let port = Port::Clients(Tls::from_files(&cert, &key).unwrap());
        let mut files = Files::new(vec![cert.clone()], key.clone());
        let mut look = |asked, year| {
            files.look(&port, asked, ms(year));
            files.expiries.lock()[0].ends_ms
        };
        write(dir.path(), 2020);
        assert_eq!([look(false, 2030), look(false, 2030), look(true, 2030)], [old; 3]);

        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2040, 1, 1);
        params.not_after = date_time_ymd(2101, 1, 1);
        let pair = KeyPair::generate().unwrap();
        fs::write(&cert, params.self_signed(&pair).unwrap().pem()).unwrap();
        fs::write(&key, pair.serialize_pem()).unwrap();
        assert_eq!([look(false, 2030), look(false, 2030), look(true, 2030)], [old; 3]);
        assert_eq!(look(false, 2041), ms(2101));
    }

    #[test]
    fn a_broken_or_mismatched_pair_keeps_the_previous_one() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (old, new) = (write(dir.path(), 2100), write(other.path(), 2101));
        let mut look = follower(dir.path());
        let pem = fs::read(other.path().join("cert.pem")).unwrap();
        for content in [&pem[..0], &pem[..pem.len() / 2], &pem[..]] {
            fs::write(dir.path().join("cert.pem"), content).unwrap();
            assert_eq!([look(false), look(false), look(true)], [old; 3]);
        }
        fs::copy(other.path().join("key.pem"), dir.path().join("key.pem")).unwrap();
        assert_eq!([look(false), look(false)], [old, new]);
    }
}
