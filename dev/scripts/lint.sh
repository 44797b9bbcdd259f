#!/usr/bin/env bash
# Lints every tracked file that is not listed in .config/lint-exclusions.txt. `make check` runs it.
#
#   Python                   ruff check and ruff format --check; mypy --strict, except on tests outside power/ and watch-kills/
#   shell                    ShellCheck
#   TypeScript, JavaScript   Biome; tsc --strict, except on tests (dev/tsconfig.json for browsers, dev/tsconfig.node.json)
#   CSS                      Biome
#   Cargo.lock               cargo deny, for licenses
#
# ruff and mypy are installed from PyPI into the cache on first use; Biome and tsc by dev/scripts/node.sh.
# All linters run even if one fails.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

tools=(ruff==0.17.8 mypy==2.5.0)
exclusions=.config/lint-exclusions.txt
cache="${MILLRACE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/millrace}"
venv="$cache/lint-$(echo "${tools[*]}" | sha256sum | cut -c 1-12)"

die() { echo "lint.sh: $*" >&2; exit 1; }

install_tools() {
  [ ! -d "$venv" ] || return 0
  mkdir -p "$cache"
  local temp
  temp=$(mktemp -d "$cache/lint-new.XXXXXX")
  if ! { python3 -m venv "$temp" \
    && "$temp/bin/python" -m pip install --quiet --disable-pip-version-check --timeout 10 --retries 1 "${tools[@]}"; }; then
    rm -rf "$temp"
    die "failed to install ${tools[*]} from PyPI. To use a mirror, set PIP_INDEX_URL"
  fi
  chmod 755 "$temp"
  mv -T "$temp" "$venv" 2>/dev/null || rm -rf "$temp"   # another run installed them first
}

is_test() {
  case /$1 in
    /server/tests/power/* | /server/tests/clients/watch-kills/*) return 1 ;;
    */tests/* | */conftest.py | *_test.py | *.test.* | *.spec.*) return 0 ;;
  esac
  [[ ${1##*/} = test_*.py ]]
}

# Prints the language of a file, from its extension or else its #! line.
language() {
  local first=
  case $1 in
    *.py | *.pyi) echo python ;;
    *.sh | *.bash) echo shell ;;
    *.ts | *.tsx | *.mts | *.cts | *.js | *.jsx | *.mjs | *.cjs) echo javascript ;;
    *.css) echo css ;;
    *)
      IFS= read -r -n 200 first < "$1" || true
      if [[ $first =~ ^#!.*[/\ ]python ]]; then
        echo python
      elif [[ $first =~ ^#!.*[/\ ](ba|da|k)?sh($|\ ) ]]; then
        echo shell
      fi
      ;;
  esac
}

dev/scripts/deps.sh lint
git rev-parse --git-dir > /dev/null || die "failed to list the tracked files: run this in a git checkout"

declare -A excluded
while IFS= read -r file; do
  [ -z "$file" ] || excluded[$file]=1
done < "$exclusions"

python=() typed=() shell=() web=() typed_web=()
while IFS= read -r -d '' file; do
  if [ ! -f "$file" ] || [ -n "${excluded[$file]:-}" ]; then continue; fi
  case $(language "$file") in
    python)
      python+=("./$file")
      is_test "$file" || typed+=("./$file")
      ;;
    shell) shell+=("./$file") ;;
    javascript)
      web+=("./$file")
      is_test "$file" || typed_web+=("$file")
      ;;
    css) web+=("./$file") ;;
  esac
done < <(git ls-files -z)

failed=()
dev/scripts/deny.sh licenses || failed+=("cargo deny")
if [ ${#python[@]} -gt 0 ]; then
  install_tools
  "$venv/bin/python" -m ruff check --no-cache --config dev/ruff.toml "${python[@]}" || failed+=("ruff check")
  "$venv/bin/python" -m ruff format --no-cache --config dev/ruff.toml --check "${python[@]}" || failed+=("ruff format")
  # One file at a time, because scripts in different folders may share a name. Errors in imported files are not reported,
  # so excluded files stay excluded. Third-party packages have the type Any, except in the client package and its example.
  sdks=$(dev/scripts/clients.sh --sdks)
  for file in "${typed[@]}"; do
    options=(--cache-dir "$venv/mypy-cache")
    [[ ! $file =~ ^\./(packages|examples/agent)/ ]] || options=(--cache-dir "$sdks/mypy-cache" --python-executable "$sdks/bin/python")
    MYPYPATH=dev/bench:packages/python "$venv/bin/python" -m mypy --strict --follow-imports=silent --ignore-missing-imports \
      --no-error-summary "${options[@]}" "$file" || failed+=("mypy $file")
  done
fi
if [ ${#shell[@]} -gt 0 ]; then
  shellcheck --external-sources "${shell[@]}" || failed+=(shellcheck)
fi
if [ ${#web[@]} -gt 0 ]; then
  dev/scripts/node.sh biome check --error-on-warnings "${web[@]}" || failed+=(biome)
fi
if [ ${#typed_web[@]} -gt 0 ]; then
  checked=
  for project in dev/tsconfig.json dev/tsconfig.node.json; do
    dev/scripts/node.sh tsc --project "$project" || failed+=("tsc $project")
    checked+=$(dev/scripts/node.sh tsc --project "$project" --listFilesOnly || true)$'\n'
  done
  for file in "${typed_web[@]}"; do
    [[ $checked = *"/$file"$'\n'* ]] || failed+=("$file is in neither tsconfig.json nor tsconfig.node.json")
  done
fi

if [ ${#failed[@]} -gt 0 ]; then
  printf 'FAILED: %s\n' "${failed[@]}"
  exit 1
fi
echo "lint.sh: ${#python[@]} Python, ${#shell[@]} shell and ${#web[@]} JavaScript or CSS files passed"
