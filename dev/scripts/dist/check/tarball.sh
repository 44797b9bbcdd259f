# shellcheck shell=bash
# The tarball, unpacked as docs/start/install.md says.
# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

tarball=$(artifact "millrace-*-linux-$machine.tar.gz")
mkdir prefix
tar -xzf "$tarball" -C prefix --strip-components=1 --no-overwrite-dir --keep-directory-symlink
for file in man/man1/millrace{,-server}.1 zsh/site-functions/_millrace fish/vendor_completions.d/millrace.fish \
  doc/millrace/{LICENSE-MIT,LICENSE-APACHE,examples/{millrace.service,millrace.conf,haproxy.cfg}} \
  millrace/{prometheus/millrace.rules.yaml,grafana/millrace.json}; do
  [ -s "prefix/share/$file" ] || die "the tarball lacks share/$file"
done
grep -q rocksdb/LICENSE prefix/share/doc/millrace/THIRD-PARTY-LICENSES
bash -ec 'source prefix/share/bash-completion/completions/millrace; complete -p millrace' > /dev/null
exercise_program tarball prefix/bin/millrace
