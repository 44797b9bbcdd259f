#!/usr/bin/env bash
# What the machine must have besides Rust. Installs what is missing on Debian and its relatives. Elsewhere, or without
# permission to install, it says what is missing and fails.
#
#   dev/scripts/deps.sh [build|s3|openssl|make|lint|browser|python|wrk|redis|valgrind|netns|nginx|haproxy|faults|fuse|chart|systemd|cross|qemu|dist-PART|check-PART]…      default: build
#
#   build   a C++ compiler and libclang with its headers: RocksDB is C++, its Rust bindings are generated
#   s3      Python with venv, and curl: the S3 server that tests start (dev/scripts/s3-server.sh)
#   openssl the command of that name: tests have it make a cluster's certificates (deploy/cluster-certificates.sh)
#   lint    Python with venv, git and ShellCheck: dev/scripts/lint.sh
#   browser Chromium and a font: dev/scripts/browser.sh
#   wrk, redis, valgrind   the load generator, strace, Redis and Callgrind: dev/bench
#   netns   iproute2 and curl: the Durable Streams tests of dev/scripts/clients.sh
#   nginx   the proxy in the tests of dev/scripts/clients.sh. Its system service is left disabled
#   haproxy the same, also for dev/scripts/forwarded.sh
#   faults  iproute2, iptables and libfaketime: partitions and clock faults of live clusters
#   fuse    pyfuse3 and iproute2: server/tests/power
#   chart   containerd and its network tools: dev/scripts/chart.sh. Its system service is left disabled
#   systemd Podman and debootstrap: server/tests/systemd
#   cross   the compilers that build for ARM64 on x86-64
#   qemu    QEMU and Debian's arm64 libraries, to package and run that build. Adds the architecture to dpkg
#   make    make itself, for those who came without it
#   python  Python with venv
#   dist-PART, check-PART   the tools for one part of dev/scripts/dist/build.sh and dev/scripts/dist/check.sh
#
# It looks for the thing itself rather than for a package, so whatever already works is left alone.
set -euo pipefail

has() { command -v "$1" >/dev/null 2>&1; }

# By either name it goes by; libclang-cpp is another library.
has_libclang() {
  [ -n "${LIBCLANG_PATH:-}" ] && return 0
  local folder
  for folder in '/usr/lib/llvm-*/lib' '/usr/lib' '/usr/lib64' '/usr/lib/*-linux-*' '/usr/local/lib'; do
    compgen -G "$folder/libclang.so*" >/dev/null && return 0
    compgen -G "$folder/libclang-[0-9]*.so*" >/dev/null && return 0
  done
  return 1
}

# The compiler's own headers (stddef.h and such); without them libclang parses nothing.
has_clang_headers() {
  compgen -G '/usr/lib/llvm-*/lib/clang/*/include/stddef.h' >/dev/null \
    || compgen -G '/usr/lib*/clang/*/include/stddef.h' >/dev/null \
    || compgen -G '/usr/local/lib/clang/*/include/stddef.h' >/dev/null
}

# A release's own LLVM is the one that its libclang-dev depends on: 14 on Debian 12, 19 on Debian 13.
libclang_version() {
  apt-cache depends libclang-dev 2>/dev/null | sed -n 's/.*Depends: libclang-\([0-9]*\)-dev$/\1/p' | head -n 1
}

missing=()   # what is not there, in words
packages=()  # what brings it on Debian; LIBCLANG stands for two packages whose version is not known before `update`

# need COMMAND[:PACKAGE]…
need() {
  local tool
  for tool in "$@"; do
    has "${tool%:*}" || { missing+=("${tool%:*}"); packages+=("${tool#*:}"); }
  done
}

rust_problem=

check_rust() {
  local needed found
  needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$(dirname "${BASH_SOURCE[0]}")/../../Cargo.toml")
  if ! has cargo || ! found=$(rustc --version | cut -d ' ' -f 2); then
    rust_problem="Rust $needed or later"
  elif ! printf '%s\n' "$needed" "$found" | sort -CV; then
    rust_problem="Rust $needed or later (found $found)"
  fi
}

want() {
  case "$1" in
    build)
      check_rust
      if [ "$(uname)" = Darwin ]; then
        xcode-select -p > /dev/null 2>&1 || { missing+=("Xcode's command line tools"); packages+=(xcode); }
        return
      fi
      if ! echo '#include <concepts>' | "${CXX:-c++}" -std=c++20 -E -x c++ - > /dev/null 2>&1 || ! has ar || ! has strip; then
        missing+=("a C++20 compiler and binutils")
        packages+=(g++)
      fi
      if ! has_libclang || ! has_clang_headers; then
        missing+=("libclang and the clang headers")
        packages+=(LIBCLANG)
      fi
      ;;
    s3)
      if ! python3 -c 'import venv, ensurepip' 2>/dev/null; then
        missing+=("python3 with venv")
        packages+=(python3-venv)
      fi
      if ! has curl; then
        missing+=(curl)
        packages+=(curl)
      fi
      ;;
    openssl) has openssl || { missing+=(openssl); packages+=(openssl); } ;;
    lint)
      python3 -c 'import venv, ensurepip' 2>/dev/null || { missing+=("python3 with venv"); packages+=(python3-venv); }
      has git || { missing+=(git); packages+=(git); }
      has shellcheck || { missing+=(shellcheck); packages+=(shellcheck); }
      ;;
    browser) has chromium || { missing+=(chromium); packages+=(chromium fonts-dejavu-core); } ;;
    wrk) need wrk strace python3 ;;
    redis) need redis-server ;;
    valgrind) need valgrind ;;
    netns) need ip:iproute2 curl ;;
    nginx) PATH=$PATH:/usr/sbin need nginx ;;
    haproxy) PATH=$PATH:/usr/sbin need haproxy ;;
    faults) PATH=$PATH:/usr/sbin need ip:iproute2 iptables faketime ;;
    fuse)
      need ip:iproute2
      /usr/bin/python3 -c 'import pyfuse3' 2>/dev/null || { missing+=(pyfuse3); packages+=(python3-pyfuse3); }
      ;;
    chart) want openssl; want dist-image; need curl runc containerd catatonit iptables socat pkill:procps ip:iproute2 /usr/lib/cni/bridge:containernetworking-plugins ;;
    systemd) want s3; want check-compose; need debootstrap socat ssh-keygen:openssh-client ;;
    cross)
      want build
      need aarch64-linux-gnu-g++:g++-aarch64-linux-gnu
      if [[ -z $rust_problem && ! -d $("${RUSTC:-rustc}" --print target-libdir --target aarch64-unknown-linux-gnu) ]]; then
        echo "deps.sh: missing: Rust's library for ARM64. Run: rustup target add aarch64-unknown-linux-gnu" >&2
        exit 1
      fi
      ;;
    qemu)
      need qemu-aarch64-static:qemu-user-static aarch64-linux-gnu-objdump:binutils-aarch64-linux-gnu
      [ -e /usr/lib/aarch64-linux-gnu/libstdc++.so.6 ] || { missing+=("the ARM64 libraries"); packages+=(libstdc++6:arm64); }
      ;;
    make) has make || { missing+=(make); packages+=(make); } ;;
    python) python3 -c 'import venv, ensurepip' 2>/dev/null || { missing+=("python3 with venv"); packages+=(python3-venv); } ;;
    dist-tarball | dist-wheel) want python ;;
    dist-npm | dist-client) want python; need jq ;;
    dist-deb) want python; need dh:debhelper ;;
    dist-image) want python; need buildah jq ;;
    check-tarball | check-cargo) need curl jq ;;
    check-wheel | check-npm | check-client) want python; need curl jq ;;
    check-arm) want qemu; want python; need curl jq skopeo umoci ;;
    check-deb) need lintian ;;
    check-image) want python; need curl jq runc skopeo umoci ip:iproute2 dnsmasq:dnsmasq-base ;;
    check-compose) need curl jq runc podman iptables ip:iproute2 /usr/lib/podman/{netavark:netavark,aardvark-dns:aardvark-dns} ;;
    *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit 2 ;;
  esac
}

[ $# -gt 0 ] || set -- build
for group in "$@"; do want "$group"; done
list=$(printf '%s, ' "${missing[@]:-}")
list=${list%, }

if [ -n "$rust_problem" ]; then
  echo "deps.sh: missing: $rust_problem${list:+, $list}. Install Rust first: https://rustup.rs" >&2
  exit 1
fi
[ ${#packages[@]} -gt 0 ] || exit 0

if ! has apt-get; then
  cat >&2 <<TEXT
deps.sh: missing: $list.
  macOS:   xcode-select --install; only "make run" and "make test" are meant for it
  Fedora:  dnf install gcc-c++ clang-libs clang-devel make python3 curl openssl git ShellCheck chromium
  Arch:    pacman -S gcc clang make python curl openssl git shellcheck chromium
  Alpine:  apk add bash g++ clang-libclang clang-headers make python3 py3-pip curl openssl git shellcheck chromium
Then run this again; LIBCLANG_PATH names the folder of libclang where it is in an unusual place.
TEXT
  exit 1
fi

# cannot_install REASON
cannot_install() {
  echo "deps.sh: missing: $list." >&2
  echo "$1. Ask an administrator to run: apt-get install ${packages[*]/LIBCLANG/libclang-dev}" >&2
  exit 1
}

as_root=()
if [ "$(id -u)" -ne 0 ]; then
  has sudo || cannot_install "Installing needs root, and there is no sudo"
  as_root=(sudo)
fi

echo "deps.sh: installing $list" >&2
export DEBIAN_FRONTEND=noninteractive
if [[ ${packages[*]} = *:arm64* ]] && ! dpkg --print-foreign-architectures | grep -qx arm64; then
  # Ubuntu keeps arm64 on other servers, so adding it there would break every later `apt-get update`.
  grep -qx ID=debian /etc/os-release || cannot_install "APT has no source of arm64 packages, which must be added first"
  "${as_root[@]}" dpkg --add-architecture arm64
fi
"${as_root[@]}" apt-get update -qq || cannot_install "${as_root[*]}${as_root[*]:+ }apt-get update failed"
names=()
for package in "${packages[@]}"; do
  if [ "$package" = LIBCLANG ]; then
    version=$(libclang_version)
    [ -n "$version" ] || { echo "deps.sh: this release has no libclang-dev" >&2; exit 1; }
    names+=("libclang1-$version" "libclang-common-$version-dev")
  else
    names+=("$package")
  fi
done
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${names[@]}" >&2 \
  || cannot_install "apt-get install failed"
# Debian starts the service of a new package. The tests start their own.
for service in nginx haproxy containerd; do
  [[ " ${packages[*]} " != *" $service "* || ! -d /run/systemd/system ]] || "${as_root[@]}" systemctl disable --now $service
done
