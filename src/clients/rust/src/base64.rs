//! The base64 engine for the binary keys and values in JSON.

pub(crate) use base64::Engine;

std::cfg_select! {
    any(target_arch = "x86_64", target_arch = "aarch64") => {
        /// Standard, padded base64. The vectorised engine is four to nine times as fast on large values.
        pub(crate) static BASE64: std::sync::LazyLock<base64::engine::Simd> =
            std::sync::LazyLock::new(|| base64::engine::Simd::standard(base64::engine::general_purpose::PAD));
    }
    _ => {
        pub(crate) use base64::engine::general_purpose::STANDARD as BASE64;
    }
}
