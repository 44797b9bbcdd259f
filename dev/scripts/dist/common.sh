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

python_packages=(auditwheel==6.8.2 wheel==0.48.0 uv==0.13.15)
python_tools="$cache/dist-tools-$(echo "${python_packages[*]}" | sha256sum | cut -c 1-12)"

install_python_tools() {
  [ ! -e "$python_tools/complete" ] || return 0
  python3 -m venv --clear "$python_tools"
  "$python_tools/bin/pip" install --quiet --disable-pip-version-check "${python_packages[@]}" \
    || die "failed to install ${python_packages[*]} from PyPI. To use a mirror, set PIP_INDEX_URL"
  touch "$python_tools/complete"
}
