#!/usr/bin/env bash
# Tests a standalone node with `--metadata store` on a real S3 server that it starts and stops.
#
#   dev/scripts/bucket.sh [ARGUMENTS OF millrace-jepsen]     default: bucket, which kills it 200 times
#
# MILLRACE_BIN names another program to test than the debug build, such as the release build for `measure restart`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

dev/scripts/deps.sh build s3
source dev/scripts/env.sh
dev/scripts/rocksdb.sh build
source dev/scripts/s3-scratch.sh

# The same build as that of the tests.
cargo build --locked --workspace --all-targets

trap s3_end EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
s3_begin
MILLRACE_JEPSEN_STORE=$MILLRACE_TEST_S3_URL "$CARGO_TARGET_DIR/debug/millrace-jepsen" "${@:-bucket}"
