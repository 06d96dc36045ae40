//! Connects to a server over TCP or a UNIX socket, so that clients and the proxy work with both.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// Where a server listens.
#[derive(Clone, Debug)]
pub enum Endpoint {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Endpoint {
    pub fn connect(&self, read_timeout: Duration) -> io::Result<Box<dyn Socket>> {
        match self {
            Self::Tcp(address) => from_tcp(TcpStream::connect(address)?, read_timeout),
            Self::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(Some(read_timeout))?;
                Ok(Box::new(stream))
            }
        }
    }
}

pub(crate) fn from_tcp(stream: TcpStream, read_timeout: Duration) -> io::Result<Box<dyn Socket>> {
    stream.set_read_timeout(Some(read_timeout))?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

pub trait Socket: Read + Write + Send {
    fn duplicate(&self) -> io::Result<Box<dyn Socket>>;

    /// Ends the connection for all duplicates.
    fn disconnect(&self) -> io::Result<()>;
}

impl Socket for TcpStream {
    fn duplicate(&self) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn disconnect(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Both)
    }
}

impl Socket for UnixStream {
    fn duplicate(&self) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn disconnect(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Both)
    }
}
