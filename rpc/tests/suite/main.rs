//! The gRPC services over real sockets, linked as one program.

mod admin;
mod coordination;
mod forwarded;
mod garbage;
mod peers;
mod tunnel;
