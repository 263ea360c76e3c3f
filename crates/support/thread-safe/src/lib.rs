//! Proves once that a large struct is `Send` and `Sync`, which shortens the build.
//!
//! For every future that holds a reference to a struct, the compiler otherwise walks all types that the struct reaches,
//! and walks them again in the borrow checker. For a component's shared state that can be most of the crate's build time.
//!
//! The generated `unsafe impl`s state only what the compiler would infer: they do not compile unless every field is
//! `Send` and `Sync`.

#![warn(missing_docs)]

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemStruct, parse_macro_input};

/// Implements `Send` and `Sync` for a struct without generic parameters whose fields all have both.
///
/// ```
/// #[derive(isopod_thread_safe::ThreadSafe)]
/// struct State {
///     name: String,
///     parent: std::sync::Weak<State>,
/// }
/// ```
///
/// A field that is not `Sync` is refused:
///
/// ```compile_fail,E0277
/// #[derive(isopod_thread_safe::ThreadSafe)]
/// struct State(String, std::cell::Cell<u8>);
/// ```
///
/// So is one that is not `Send`:
///
/// ```compile_fail,E0277
/// #[derive(isopod_thread_safe::ThreadSafe)]
/// struct State(String, std::sync::MutexGuard<'static, u8>);
/// ```
#[proc_macro_derive(ThreadSafe)]
pub fn thread_safe(input: TokenStream) -> TokenStream {
    let ItemStruct { ident, fields, .. } = parse_macro_input!(input);
    let types = fields.iter().map(|field| &field.ty);
    quote! {
        #[allow(unsafe_code, reason = "each field is checked")]
        const _: () = {
            const fn check<T: ?Sized + Send + Sync>() {}
            #(check::<#types>();)*
            #[automatically_derived]
            unsafe impl Send for #ident {}
            #[automatically_derived]
            unsafe impl Sync for #ident {}
        };
    }
    .into()
}
