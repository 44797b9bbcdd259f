//! JSON objects for operators, whose keys keep their order.

/// A value that serializes as an object with these fields in this order. `serde_json::json!` would sort them.
#[macro_export]
macro_rules! json_object {
    ($($key:ident: $value:expr),+ $(,)?) => {{
        // Each key also names the type parameter of its value.
        #[allow(non_camel_case_types)]
        mod shape {
            #[derive(serde::Serialize)]
            pub struct Object<$($key),+> { $(pub $key: $key),+ }
        }
        shape::Object { $($key: $value),+ }
    }};
}
