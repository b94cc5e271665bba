//! Generates clients and servers with tonic, then replaces the body of each method with a call to
//! the `grpc` module of `shoal-proto`, which all methods share.

use std::collections::BTreeSet;

use prost_build::{Service, ServiceGenerator};
use quote::format_ident;
use syn::{Expr, ExprMatch, Ident, ImplItem, ImplItemFn, Item, ItemImpl, Stmt, parse_quote};

/// A service generator that rewrites the output of tonic's. It panics if that output has an
/// unexpected shape.
pub(crate) struct SharedBodies {
    tonic: Box<dyn ServiceGenerator>,
    /// The messages that already implement `WireMessage`.
    messages: BTreeSet<String>,
}

impl SharedBodies {
    pub(crate) fn new() -> Self {
        let tonic = tonic_prost_build::configure().build_transport(false).service_generator();
        Self { tonic, messages: BTreeSet::new() }
    }
}

impl ServiceGenerator for SharedBodies {
    fn generate(&mut self, service: Service, output: &mut String) {
        let mut code = String::new();
        self.tonic.generate(service.clone(), &mut code);
        let mut file = syn::parse_file(&code).expect("valid code");
        let [Item::Mod(client), Item::Mod(server)] = &mut file.items[..] else {
            panic!("expected a client module and a server module");
        };
        rewrite_client(&service, implementation_of(client, &service.methods[0].name));
        rewrite_server(&service, implementation_of(server, "call"));
        output.push_str(&prettyplease::unparse(&file));
        for message in service.methods.iter().flat_map(|m| [&m.input_type, &m.output_type]) {
            if self.messages.insert(message.clone()) {
                output.push_str(&format!("crate::grpc::wire_message!({message});\n"));
            }
        }
    }
}

/// Returns the `impl` block that defines the function `name`.
fn implementation_of<'a>(module: &'a mut syn::ItemMod, name: &str) -> &'a mut ItemImpl {
    let (_, items) = module.content.as_mut().expect("an inline module");
    let mut blocks = items.iter_mut().filter_map(|item| match item {
        Item::Impl(block) => Some(block),
        _ => None,
    });
    let is_wanted = |item: &ImplItem| matches!(item, ImplItem::Fn(f) if f.sig.ident == name);
    blocks.find(|block| block.items.iter().any(is_wanted)).expect(name)
}

fn function<'a>(block: &'a mut ItemImpl, name: &str) -> &'a mut ImplItemFn {
    let found = block.items.iter_mut().find_map(|item| match item {
        ImplItem::Fn(function) if function.sig.ident == name => Some(function),
        _ => None,
    });
    found.expect(name)
}

fn path(service: &Service, method: &prost_build::Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// Returns the names of the functions that handle the method's request and its response.
fn shapes(method: &prost_build::Method) -> (Ident, Ident) {
    let shape = |is_stream| if is_stream { "stream" } else { "message" };
    let request = format_ident!("with_{}", shape(method.client_streaming));
    (request, format_ident!("{}", shape(method.server_streaming)))
}

fn rewrite_client(service: &Service, block: &mut ItemImpl) {
    for method in &service.methods {
        let (path, (request, response)) = (path(service, method), shapes(method));
        let output = format_ident!("{}", method.output_type);
        let output: syn::Type = match method.server_streaming {
            true => parse_quote!(tonic::Streaming<super::#output>),
            false => parse_quote!(super::#output),
        };
        let convert = match method.client_streaming {
            true => format_ident!("into_streaming_request"),
            false => format_ident!("into_request"),
        };
        let function = function(block, &method.name);
        // A boxed future also spares each caller the proof that tonic's futures are `Send`.
        function.sig.asyncness = None;
        function.sig.output = parse_quote!(-> crate::grpc::Reply<'_, #output>);
        function.sig.generics.where_clause = parse_quote!(where T: Send, T::Future: Send);
        function.block = parse_quote!({
            let call = crate::grpc::client::Call::#request(#path, request.#convert());
            crate::grpc::client::Connection(&mut self.inner).#response(call)
        });
    }
}

fn rewrite_server(service: &Service, block: &mut ItemImpl) {
    block.generics.make_where_clause().predicates.push(parse_quote!(B: Body<Data = Bytes>));
    let function = function(block, "call");
    let [Stmt::Expr(Expr::Match(ExprMatch { arms, .. }), None)] = &function.block.stmts[..] else {
        panic!("expected a match on the path");
    };
    let unknown_method = arms.last();
    let methods = service.methods.iter().map(|method| -> syn::Arm {
        let (path, (request, response)) = (path(service, method), shapes(method));
        let name = format_ident!("{}", method.name);
        parse_quote!(#path => call.#request(inner, |s, r| T::#name(s, r), Responses::#response),)
    });
    function.block = parse_quote!({
        use crate::grpc::server::{Call, Responses};
        let inner = Arc::clone(&self.inner);
        let call = Call {
            request: req.map(tonic::body::Body::new),
            accept_compression: self.accept_compression_encodings,
            send_compression: self.send_compression_encodings,
            max_request_bytes: self.max_decoding_message_size,
            max_response_bytes: self.max_encoding_message_size,
        };
        match call.request.uri().path() {
            #(#methods)*
            #unknown_method
        }
    });
}
