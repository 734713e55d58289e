//! The links between members and the HTTP ports, over real sockets on the loopback interface.

mod etcd;
mod http;
mod links;
mod node;
mod port;
