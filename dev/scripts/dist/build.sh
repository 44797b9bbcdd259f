#!/usr/bin/env bash
# Packages `millrace` binaries, which must be built from this checkout. `make dist` runs it.
#
#   dev/scripts/dist/build.sh PROGRAM[:PROGRAM] OUT_DIR [tarball|deb|image|wheel|npm|client]...      default: all six
#
# Each package has the architecture of its program. With a program for x86-64 and one for ARM64, the npm package
# contains both, and so does a further image archive.
# `client` is millrace-client for Python and for TypeScript. Alone, it needs no program: PROGRAM can be empty.
# The results replace those of earlier runs in OUT_DIR.
set -euo pipefail
# shellcheck source=dev/scripts/dist/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

[ $# -ge 2 ] || usage
programs=()
if [ "${*:3}" != client ]; then
  IFS=: read -r -a programs <<< "$1"
  mapfile -t programs < <(realpath -m "${programs[@]}")
fi
out=$(realpath -m "$2") parts=("${@:3}")
[ ${#parts[@]} -gt 0 ] || parts=(tarball deb image wheel npm client)
for part in "${parts[@]}"; do
  [[ $part =~ ^(tarball|deb|image|wheel|npm|client)$ ]] || usage
done

# Sets the architecture and version from $program.
identify() {
  [[ -f $program && -x $program ]] || die "$program is not an executable file; build one with \`make build\`"
  set_architecture_of "$program"
  printed=$("${emulator[@]}" "$program" --version)
  [[ $printed =~ ^millrace[a-z-]*\ ([0-9]+\.[0-9]+\.[0-9]+)($|\ ) ]] \
    || die "expected \"millrace X.Y.Z\" from $program --version, got \"$printed\""
  [[ -z $version || $version = "${BASH_REMATCH[1]}" ]] || die "$program is $printed, but the other program is $version"
  version=${BASH_REMATCH[1]}
}

version='' seen=''
for program in "${programs[@]}"; do
  identify
  [[ $seen != *$arch* ]] || die "two of the programs are for $arch"
  seen+=" $arch"
done

cd "$repo"
dev/scripts/deps.sh "${parts[@]/#/dist-}"
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
work=$(mktemp -d "${TMPDIR:-/tmp}/millrace-dist.XXXXXX")
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT
mkdir "$work/out"

# Writes the program with its completions and manual pages below the installation prefix $1.
prefix() {
  install -D -m 755 "$program" "$1/bin/millrace"
  mkdir -p "$1"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
  "${emulator[@]}" "$program" completions bash > "$1/share/bash-completion/completions/millrace"
  "${emulator[@]}" "$program" completions zsh > "$1/share/zsh/site-functions/_millrace"
  "${emulator[@]}" "$program" completions fish > "$1/share/fish/vendor_completions.d/millrace.fish"
  "${emulator[@]}" "$program" completions --man "$1/share/man/man1"
  licenses "$1/share/doc/millrace"
  install -D -m 644 -t "$1/share/doc/millrace/examples" deploy/systemd/* deploy/nginx/* deploy/haproxy/*
  install -m 755 -t "$1/share/doc/millrace/examples" deploy/cluster-certificates.sh
  install -D -m 644 -t "$1/share/millrace/prometheus" deploy/prometheus/millrace.rules.yaml
  install -D -m 644 -t "$1/share/millrace/grafana" deploy/grafana/millrace.json
}

archive() { tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$@"; }

tarball() {
  local name=millrace-$version-linux-$machine
  prefix "$work/$name"
  archive -C "$work" -zf "$work/out/$name.tar.gz" "$name"
}

deb() {
  local source=$work/deb/$arch
  prefix "$source/usr"
  mv "$source"/usr/share/zsh/{site-functions,vendor-completions}
  # debian/copyright has these two, and the package installs the others for real.
  rm "$source"/usr/share/doc/millrace/{LICENSE-*,examples/{environment,millrace.service}}
  cp -r deploy/debian deploy/systemd/environment "$source"
  sed 's|/usr/local/bin/|/usr/bin/|' deploy/systemd/millrace.service > "$source/debian/millrace.service"
  cat LICENSE-MIT >> "$source/debian/copyright"
  printf 'millrace (%s) stable; urgency=medium\n\n  * Package %s.\n\n -- %s  %s\n' "$version" "$printed" \
    "$(sed -n 's/^Maintainer: //p' deploy/debian/control)" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" \
    > "$source/debian/changelog"
  (cd "$source" && DH_QUIET=1 DEB_BUILD_OPTIONS=nocheck CC=$machine-linux-gnu-gcc \
    dpkg-buildpackage --host-arch "$arch" --build=binary --no-sign --no-check-builddeps)
  mv "$work"/deb/*.deb "$work/out"
}

buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)

image() {
  local name=docker.io/library/millrace:$version layout=$work/layout-$arch manifest
  dev/scripts/dist/root.sh "$program" "$work/root-$arch"
  "${buildah[@]}" build --quiet --pull-never --isolation chroot --timestamp "$SOURCE_DATE_EPOCH" --tag "millrace-$arch" \
    --build-context "root=$work/root-$arch" --build-arg MILLRACE_COMMIT= --label "org.opencontainers.image.version=$version" \
    --platform "linux/$arch" deploy/compose
  "${buildah[@]}" push --quiet --compression-format gzip --compression-level 9 "millrace-$arch" "oci:$layout:$name"
  # Docker's classic image store reads manifest.json instead of the OCI index.
  manifest=$(jq -r '.manifests[0].digest | sub(":"; "/")' "$layout/index.json")
  jq --arg name "$name" 'def file: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: (.config | file), RepoTags: [$name], Layers: (.layers | map(file))}]' \
    "$layout/blobs/$manifest" > "$layout/manifest.json"
  archive -C "$layout" -f "$work/out/millrace-$version-image-$arch.tar" oci-layout index.json manifest.json blobs
}

# One image for both architectures, to be pushed to a registry.
image_index() {
  local layout
  "${buildah[@]}" manifest create index
  for layout in "$work"/layout-*; do
    "${buildah[@]}" manifest add index "oci:$layout"
  done
  "${buildah[@]}" manifest push --quiet --all --format oci index "oci:$work/index:docker.io/library/millrace:$version"
  archive -C "$work/index" -f "$work/out/millrace-$version-image.tar" oci-layout index.json blobs
}

wheel() {
  local name=millrace_server-$version platform
  local info=$work/wheel/$name.dist-info
  install_python_tools
  install -D -m 755 "$program" "$work/wheel/$name.data/scripts/millrace"
  licenses "$info/licenses"
  wheel_code "$work/wheel" "$version"
  printf '%s\n' 'Wheel-Version: 1.0' 'Generator: millrace' 'Root-Is-Purelib: false' \
    "Tag: py3-none-linux_$machine" > "$info/WHEEL"
  "$python_tools/bin/wheel" pack --dest-dir "$work/out" "$work/wheel"
  # The oldest platform that has every library and symbol version that the program needs.
  platform=$("$python_tools/bin/auditwheel" show "$work"/out/*"$machine.whl" | tr '\n' ' ' \
    | sed -n 's/.*consistent with the following platform tag: "\([^"]*\)".*/\1/p')
  [[ $platform = manylinux_* ]] || die "$program fits no manylinux platform (auditwheel says \"$platform\")"
  "$python_tools/bin/wheel" tags --remove --platform-tag "$platform" "$work"/out/*"$machine.whl"
}

npm() { install -D -m 755 "$program" "$work/package/bin/linux-$node_arch/millrace"; }

npm_archive() {
  npm_code "$work/package" "$version"
  licenses "$work/package"
  archive -C "$work" -zf "$work/out/millrace-server-$version.tgz" package
}

client() {
  local own
  own=$(jq -r .version packages/typescript/package.json)
  if [[ $own != "${version:-$own}" ]] || ! grep -qx "version = \"$own\"" packages/python/pyproject.toml; then
    die "the packages in ./packages must both have the version ${version:-$own}"
  fi
  install_python_tools
  cp -r packages/python "$work/python"
  cp LICENSE-* "$work/python"
  "$python_tools/bin/pip" wheel --quiet --disable-pip-version-check --no-index --no-deps --no-build-isolation \
    --wheel-dir "$work/out" "$work/python"
  dev/scripts/dist/client.sh "$work/client/package"
  npm_manifest packages/typescript "$own" > "$work/client/package/package.json"
  archive -C "$work/client" -zf "$work/out/millrace-client-$own.tgz" package
}

for program in "${programs[@]}"; do
  identify
  for part in "${parts[@]}"; do
    [ "$part" != client ] || continue
    echo "building for $arch: $part" >&2
    "$part" > /dev/null
  done
done
[[ ${parts[*]} != *npm* ]] || npm_archive
[[ ${parts[*]} != *client* ]] || client
[[ ${parts[*]} != *image* || ${#programs[@]} = 1 ]] || image_index > /dev/null

mkdir -p "$out"
# Earlier results go too, so that all files come from the same build.
rm -f "$out"/millrace{-*-linux-*.tar.gz,-*-image*.tar,-{server,client}-*.tgz,_*.deb,_{server,client}-*.whl}
mv "$work"/out/* "$out"
cd "$out"
sha256sum millrace[-_]* > SHA256SUMS
du -h --apparent-size "$out"/millrace[-_]*
