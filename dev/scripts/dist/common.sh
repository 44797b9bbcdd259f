# shellcheck shell=bash
# Shared by the scripts in this directory.

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
umask 022

die() { echo "${0##*/}: $*" >&2; exit 1; }

# Prints the comment at the top of the calling script, and exits.
usage() { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0" >&2; exit 2; }

# Copies Millrace's licenses and those of its dependencies to the directory $1.
licenses() {
  install -D -m 644 -t "$1" "$repo"/LICENSE-*
  "$repo/dev/scripts/dist/licenses.py" > "$1/THIRD-PARTY-LICENSES"
}

python_packages=(auditwheel==6.8.2 flit_core==4.2.0 wheel==0.48.0 uv==0.13.15)
python_tools="$cache/dist-tools-$(echo "${python_packages[*]}" | sha256sum | cut -c 1-12)"

install_python_tools() {
  [ ! -e "$python_tools/complete" ] || return 0
  python3 -m venv --clear "$python_tools"
  "$python_tools/bin/pip" install --quiet --disable-pip-version-check "${python_packages[@]}" \
    || die "failed to install ${python_packages[*]} from PyPI. To use a mirror, set PIP_INDEX_URL"
  touch "$python_tools/complete"
}

# set_architecture NAME: sets its name in Debian and OCI (arch), in Linux (machine) and in Node.js (node_arch), and the
# command prefix that runs its programs here (emulator).
# shellcheck disable=SC2034
set_architecture() {
  case $1 in
    amd64 | x86_64) arch=amd64 machine=x86_64 node_arch=x64 ;;
    arm64 | aarch64) arch=arm64 machine=aarch64 node_arch=arm64 ;;
    *) die "the architecture must be amd64 or arm64, not $1" ;;
  esac
  emulator=()
  [ "$machine" != "$(uname -m)" ] || return 0
  [ "$arch" = arm64 ] || die "a program for x86-64 can only be packaged on x86-64"
  "$repo/dev/scripts/deps.sh" qemu
  emulator=(qemu-aarch64-static)
}

# The same for the program $1, from its ELF header.
set_architecture_of() {
  case $(od -An -v -N 20 -t x1 "$1" | tr -d ' \n') in
    7f454c46*3e00) set_architecture amd64 ;;
    7f454c46*b700) set_architecture arm64 ;;
    *) die "$1 is not a Linux program for x86-64 or ARM64" ;;
  esac
}

# wheel_code DIR VERSION and npm_code DIR VERSION write a package's code and metadata, without the program.
wheel_code() {
  local source=$repo/deploy/wheel info=$1/millrace_server-$2.dist-info
  install -D -m 644 -t "$1/millrace_server" "$source"/millrace_server/{*.py,py.typed}
  install -D -m 644 -t "$info" "$source/entry_points.txt"
  sed "s/@VERSION@/$2/" "$source/METADATA" > "$info/METADATA"
}

npm_code() {
  "$repo/dev/scripts/node.sh" tsc --project "$repo/deploy/npm" --outDir "$1/lib" >&2
  chmod +x "$1/lib/cli.js"
  install -m 644 "$repo/deploy/npm/README.md" "$1"
  npm_manifest "$repo/deploy/npm" "$2" > "$1/package.json"
}

# npm_manifest SOURCE_DIR VERSION. npm accepts a package from a workflow only if it names that workflow's repository.
npm_manifest() {
  jq --arg version "$2" '{name, $version} + . + if env.GITHUB_REPOSITORY then
    {repository: {type: "git", url: "git+\(env.GITHUB_SERVER_URL)/\(env.GITHUB_REPOSITORY).git"}} else {} end' \
    "$1/package.json"
}
