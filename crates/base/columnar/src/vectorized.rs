//! Runs loops with the widest instructions that are common on the processor's architecture.
//!
//! The program is built for every x86-64 processor, whose baseline cannot even compare 64-bit integers in vectors.

/// Calls `kernel`, compiled for AVX2 if this processor has it. The result is the same either way.
///
/// Only code that is inlined benefits, so `kernel` must be marked `#[inline(always)]` and consist of plain loops.
#[inline]
pub fn vectorized<R>(kernel: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn with_avx2<R>(kernel: impl FnOnce() -> R) -> R {
            kernel()
        }
        // SAFETY: the processor has the feature.
        return unsafe { with_avx2(kernel) };
    }
    kernel()
}
