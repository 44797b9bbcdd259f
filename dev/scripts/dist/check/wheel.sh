# shellcheck shell=bash
# The Python wheel.
# shellcheck source=dev/scripts/dist/check/support.sh
source "$(dirname "${BASH_SOURCE[0]}")/support.sh"

wheel=$(artifact '*.whl')
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-index "$wheel"
exercise_program pip venv/bin/millrace

install_python_tools
exercise_program uvx "$python_tools/bin/uvx" --offline --cache-dir uv --python venv/bin/python --from "$wheel" millrace
