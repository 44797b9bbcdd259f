//! `include_dir!` does not notice added files by itself.

fn main() {
    println!("cargo:rerun-if-changed=web");
}
