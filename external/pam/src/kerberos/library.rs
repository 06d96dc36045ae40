//! Calls MIT's GSS-API library (RFC 2744), which is loaded at run time so that the build needs no system library.
#![expect(
    unsafe_code,
    reason = "GSS-API has only a C interface; this code runs only in a helper process with one thread"
)]

use std::error::Error;
use std::ffi::{c_int, c_void};
use std::ptr::{null, null_mut};

use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};

use super::Protection;

type Status = u32;
/// A name, a context or credentials. Names and the context live until the process ends.
type Handle = *mut c_void;
type Result<T> = std::result::Result<T, Box<dyn Error>>;

const COMPLETE: Status = 0;
const CONTINUE_NEEDED: Status = 1;
const MAJOR_CODE: c_int = 1;
const MECHANISM_CODE: c_int = 2;
/// Mutual authentication, detection of replays and of a wrong order, confidentiality and integrity.
const INITIATOR_FLAGS: u32 = 2 | 4 | 8 | 16 | 32;
/// 1.2.840.113554.1.2.2
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// 1.2.840.113554.1.2.1.4
const HOST_BASED_SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

#[repr(C)]
struct Buffer {
    length: usize,
    value: *const u8,
}

#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

#[rustfmt::skip]
type Accept = unsafe extern "C" fn(
    *mut Status, *mut Handle, Handle, *const Buffer, Handle, *mut Handle, *mut *const Oid, *mut Buffer, *mut u32,
    *mut u32, *mut Handle,
) -> Status;
#[rustfmt::skip]
type Initiate = unsafe extern "C" fn(
    *mut Status, Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Buffer, *mut *const Oid, *mut Buffer,
    *mut u32, *mut u32,
) -> Status;
#[rustfmt::skip]
type Inquire = unsafe extern "C" fn(
    *mut Status, Handle, *mut Handle, *mut Handle, *mut u32, *mut *const Oid, *mut u32, *mut c_int, *mut c_int,
) -> Status;
type ImportName = unsafe extern "C" fn(*mut Status, *const Buffer, *const Oid, *mut Handle) -> Status;
type DisplayName = unsafe extern "C" fn(*mut Status, Handle, *mut Buffer, *mut *const Oid) -> Status;
type DisplayStatus =
    unsafe extern "C" fn(*mut Status, Status, c_int, *const Oid, *mut u32, *mut Buffer) -> Status;
type Wrap =
    unsafe extern "C" fn(*mut Status, Handle, c_int, u32, *const Buffer, *mut c_int, *mut Buffer) -> Status;
type Unwrap =
    unsafe extern "C" fn(*mut Status, Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> Status;
type Release = unsafe extern "C" fn(*mut Status, *mut Buffer) -> Status;

pub(super) enum Progress {
    Continue(Vec<u8>),
    Established(Vec<u8>),
}

pub(super) struct Context {
    library: Library,
    handle: Handle,
    /// Set for an initiator.
    target: Option<Handle>,
}

impl Buffer {
    const EMPTY: Self = Self { length: 0, value: null() };

    fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr() }
    }
}

impl Oid {
    fn of(elements: &'static [u8]) -> Self {
        Self { length: elements.len() as u32, elements: elements.as_ptr() }
    }
}

impl Context {
    pub(super) fn acceptor(keytab: &str) -> Result<Self> {
        Self::load(&[("KRB5_KTNAME", keytab)])
    }

    pub(super) fn initiator(target: &str, keytab: Option<&str>) -> Result<Self> {
        let mut context = match keytab {
            Some(path) => Self::load(&[("KRB5_CLIENT_KTNAME", path), ("KRB5CCNAME", "MEMORY:roost")])?,
            None => Self::load(&[])?,
        };

        let mut name = null_mut();
        let mut minor = 0;
        // SAFETY: The type is that of RFC 2744 §5.16, and the library copies the text.
        let major = unsafe {
            let import = context.library.get::<ImportName>(b"gss_import_name")?;
            import(&mut minor, &Buffer::of(target.as_bytes()), &Oid::of(HOST_BASED_SERVICE), &mut name)
        };
        context.check(major, minor)?;
        context.target = Some(name);
        Ok(context)
    }

    fn load(environment: &[(&str, &str)]) -> Result<Self> {
        // SAFETY: No other thread reads the environment, and the library's initializers have no preconditions.
        let library = unsafe {
            for (name, value) in environment {
                std::env::set_var(name, value);
            }
            Library::open(Some("libgssapi_krb5.so.2"), RTLD_NOW | RTLD_GLOBAL)
        };
        let library =
            library.map_err(|_| "cannot load libgssapi_krb5.so.2; install MIT Kerberos's libraries")?;
        Ok(Self { library, handle: null_mut(), target: None })
    }

    pub(super) fn step(&mut self, token: &[u8]) -> Result<Progress> {
        let input = Buffer::of(token);
        let mut output = Buffer::EMPTY;
        let mut minor = 0;
        let mut mechanism = null();

        // SAFETY: The types are those of RFC 2744 §5.1 and §5.19, and each null pointer is an optional argument. The
        // library's identifier of the mechanism is static.
        let (major, is_kerberos) = unsafe {
            #[rustfmt::skip]
            let major = match self.target {
                Some(target) => self.library.get::<Initiate>(b"gss_init_sec_context")?(
                    &mut minor, null_mut(), &mut self.handle, target, &Oid::of(KERBEROS), INITIATOR_FLAGS, 0, null_mut(),
                    &input, &mut mechanism, &mut output, null_mut(), null_mut(),
                ),
                None => self.library.get::<Accept>(b"gss_accept_sec_context")?(
                    &mut minor, &mut self.handle, null_mut(), &input, null_mut(), null_mut(), &mut mechanism, &mut output,
                    null_mut(), null_mut(), null_mut(),
                ),
            };
            let elements =
                mechanism.as_ref().map(|oid| std::slice::from_raw_parts(oid.elements, oid.length as usize));
            (major, elements == Some(KERBEROS))
        };

        let token = self.take(output)?;
        // An acceptor of Kerberos needs one step. Any other mechanism could keep a worker without a ticket.
        if major == CONTINUE_NEEDED && self.target.is_some() {
            return Ok(Progress::Continue(token));
        }
        self.check(major, minor)?;
        if !is_kerberos {
            return Err("the mechanism is not Kerberos 5".into());
        }
        Ok(Progress::Established(token))
    }

    /// The client's name and the service's.
    pub(super) fn principals(&self) -> Result<[Vec<u8>; 2]> {
        let mut client = null_mut();
        let mut service = null_mut();
        let mut minor = 0;
        // SAFETY: The type is that of RFC 2744 §5.20, and each null pointer is an optional argument.
        #[rustfmt::skip]
        let major = unsafe {
            self.library.get::<Inquire>(b"gss_inquire_context")?(
                &mut minor, self.handle, &mut client, &mut service, null_mut(), null_mut(), null_mut(), null_mut(), null_mut(),
            )
        };
        self.check(major, minor)?;
        Ok([self.text_of(client)?, self.text_of(service)?])
    }

    fn text_of(&self, name: Handle) -> Result<Vec<u8>> {
        let mut text = Buffer::EMPTY;
        let mut minor = 0;
        // SAFETY: The type is that of RFC 2744 §5.10, and the name comes from this library.
        let major = unsafe {
            self.library.get::<DisplayName>(b"gss_display_name")?(&mut minor, name, &mut text, null_mut())
        };
        self.check(major, minor)?;
        self.take(text)
    }

    pub(super) fn wrap(&mut self, protection: Protection, data: &[u8]) -> Result<Vec<u8>> {
        let seals = c_int::from(protection == Protection::Confidentiality);
        let mut output = Buffer::EMPTY;
        let mut minor = 0;
        // SAFETY: The type is that of RFC 2744 §5.33.
        let major = unsafe {
            let wrap = self.library.get::<Wrap>(b"gss_wrap")?;
            wrap(&mut minor, self.handle, seals, 0, &Buffer::of(data), null_mut(), &mut output)
        };
        self.check(major, minor)?;
        self.take(output)
    }

    pub(super) fn open_wrapped(&mut self, token: &[u8]) -> Result<Vec<u8>> {
        let mut output = Buffer::EMPTY;
        let mut minor = 0;
        // SAFETY: The type is that of RFC 2744 §5.31.
        let major = unsafe {
            let open = self.library.get::<Unwrap>(b"gss_unwrap")?;
            open(&mut minor, self.handle, &Buffer::of(token), &mut output, null_mut(), null_mut())
        };
        self.check(major, minor)?;
        self.take(output)
    }

    /// Copies and releases a buffer that the library has filled.
    fn take(&self, mut buffer: Buffer) -> Result<Vec<u8>> {
        if buffer.value.is_null() {
            return Ok(Vec::new());
        }
        // SAFETY: The library has allocated `length` octets, which are not used after their release.
        unsafe {
            let bytes = std::slice::from_raw_parts(buffer.value, buffer.length).to_vec();
            self.library.get::<Release>(b"gss_release_buffer")?(&mut 0, &mut buffer);
            Ok(bytes)
        }
    }

    fn check(&self, major: Status, minor: Status) -> Result<()> {
        if major == COMPLETE {
            return Ok(());
        }

        let (status, kind) = if minor == 0 { (major, MAJOR_CODE) } else { (minor, MECHANISM_CODE) };
        let mut text = Buffer::EMPTY;
        // SAFETY: The type is that of RFC 2744 §5.11.
        unsafe {
            self.library.get::<DisplayStatus>(b"gss_display_status")?(
                &mut 0,
                status,
                kind,
                null(),
                &mut 0,
                &mut text,
            );
        }
        Err(String::from_utf8_lossy(&self.take(text)?).trim_end_matches('\0').into())
    }
}
