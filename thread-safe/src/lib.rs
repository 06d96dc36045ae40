//! `#[derive(ThreadSafe)]`, which proves once that a struct is `Send` and `Sync`.
//!
//! The compiler otherwise walks every type that the struct can reach, again for each future that holds a reference to
//! it. For the node's shared handles, that is half of the time that it spends on analysis. A handle that hides the
//! struct behind a trait object would not do, because each `async fn(&self)` holds the struct itself.
//!
//! This is a named exception to the rule against `unsafe`.
//!
//! Invariant: the derive compiles only if every field is `Send` and `Sync`, so it grants nothing that the compiler
//! would not.

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemStruct, parse_macro_input};

/// Implements `Send` and `Sync` for a struct without generic parameters.
///
/// ```
/// #[derive(thread_safe::ThreadSafe)]
/// struct Tree(u8, std::sync::Weak<Tree>);
/// ```
///
/// A field that is not `Sync` is an error:
///
/// ```compile_fail
/// #[derive(thread_safe::ThreadSafe)]
/// struct Tree(std::cell::Cell<u8>, std::sync::Weak<Tree>);
/// ```
///
/// So is one that is not `Send`:
///
/// ```compile_fail
/// #[derive(thread_safe::ThreadSafe)]
/// struct Tree(u8, std::sync::MutexGuard<'static, Tree>);
/// ```
#[proc_macro_derive(ThreadSafe)]
pub fn derive_thread_safe(input: TokenStream) -> TokenStream {
    let item = parse_macro_input!(input as ItemStruct);
    if !item.generics.params.is_empty() {
        let error = syn::Error::new_spanned(&item.generics, "ThreadSafe does not support generic parameters");
        return error.into_compile_error().into();
    }

    let name = &item.ident;
    let field_types = item.fields.iter().map(|field| &field.ty);
    let code = quote! {
        const _: () = {
            const fn require_thread_safe<T: ::core::marker::Send + ::core::marker::Sync>() {}
            #(require_thread_safe::<#field_types>();)*
        };

        // SAFETY: The constant above compiles only if all fields are `Send` and `Sync`.
        unsafe impl ::core::marker::Send for #name {}
        unsafe impl ::core::marker::Sync for #name {}
    };
    code.into()
}
