//! Calls Linux-PAM, which is loaded at run time so that the build needs no system library.
#![expect(
    unsafe_code,
    reason = "PAM has only a C interface; this code runs only in a short-lived helper process"
)]

use std::error::Error;
use std::ffi::{CString, c_char, c_int, c_uint, c_void};

use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};

// The values are those of <security/_pam_types.h>.
const SUCCESS: c_int = 0;
const BUF_ERR: c_int = 5;
/// PERM_DENIED, AUTH_ERR, USER_UNKNOWN, MAXTRIES, NEW_AUTHTOK_REQD, ACCT_EXPIRED and AUTHTOK_EXPIRED.
const REFUSALS: [c_int; 7] = [6, 7, 10, 11, 12, 13, 27];
const ITEM_TTY: c_int = 3;
const ITEM_RHOST: c_int = 4;
const ITEM_FAIL_DELAY: c_int = 10;
const PROMPT_ECHO_OFF: c_int = 1;
const DISALLOW_NULL_AUTHTOK: c_int = 1;

#[repr(C)]
struct Prompt {
    style: c_int,
    text: *const c_char,
}

#[repr(C)]
struct PromptReply {
    text: *mut c_char,
    code: c_int,
}

#[repr(C)]
struct Conversation {
    callback:
        unsafe extern "C" fn(c_int, *const *const Prompt, *mut *mut PromptReply, *const c_char) -> c_int,
    password: *const c_char,
}

type StartFunction =
    unsafe extern "C" fn(*const c_char, *const c_char, *const Conversation, *mut *mut c_void) -> c_int;
type SetItemFunction = unsafe extern "C" fn(*mut c_void, c_int, *const c_void) -> c_int;
type StepFunction = unsafe extern "C" fn(*mut c_void, c_int) -> c_int;

/// Runs the service's `auth` and `account` stacks.
pub(crate) fn authenticate(
    service: &str,
    user: &str,
    password: &str,
    remote: &str,
) -> Result<bool, Box<dyn Error>> {
    let service = CString::new(service)?;
    let user = CString::new(user)?;
    let password = CString::new(password)?;
    let remote = CString::new(remote)?;
    let conversation = Conversation { callback: converse, password: password.as_ptr() };

    // SAFETY: The types match <security/pam_appl.h>. The library, the strings and the conversation outlive the
    // handle, which is used only between a successful `pam_start` and `pam_end`.
    let status = unsafe {
        let library = Library::open(Some("libpam.so.0"), RTLD_NOW | RTLD_GLOBAL)?;
        let start = library.get::<StartFunction>(b"pam_start")?;
        let set_item = library.get::<SetItemFunction>(b"pam_set_item")?;

        let mut handle = std::ptr::null_mut();
        let mut status = start(service.as_ptr(), user.as_ptr(), &conversation, &mut handle);
        if status != SUCCESS {
            return Err(format!("pam_start failed with status {status}").into());
        }

        set_item(handle, ITEM_TTY, service.as_ptr().cast());
        set_item(handle, ITEM_FAIL_DELAY, skip_delay as *const c_void);
        status = set_item(handle, ITEM_RHOST, remote.as_ptr().cast());
        for step in ["pam_authenticate", "pam_acct_mgmt"] {
            if status == SUCCESS {
                status = library.get::<StepFunction>(step.as_bytes())?(handle, DISALLOW_NULL_AUTHTOK);
            }
        }

        library.get::<StepFunction>(b"pam_end")?(handle, status);
        status
    };

    if status == SUCCESS || REFUSALS.contains(&status) {
        Ok(status == SUCCESS)
    } else {
        Err(format!("PAM failed with status {status}").into())
    }
}

/// The node delays failed logins itself, without occupying a process.
extern "C" fn skip_delay(_status: c_int, _microseconds: c_uint, _data: *const c_void) {}

/// Answers each hidden prompt with the password.
unsafe extern "C" fn converse(
    count: c_int,
    prompts: *const *const Prompt,
    replies: *mut *mut PromptReply,
    password: *const c_char,
) -> c_int {
    let count = usize::try_from(count).unwrap_or(0);
    // SAFETY: PAM passes `count` valid prompts, a place for the replies, and the conversation's password. It
    // releases the replies with `free`, so they come from the C allocator.
    unsafe {
        let array = libc::calloc(count, size_of::<PromptReply>()).cast::<PromptReply>();
        if array.is_null() {
            return BUF_ERR;
        }
        for index in (0..count).filter(|index| (**prompts.add(*index)).style == PROMPT_ECHO_OFF) {
            (*array.add(index)).text = libc::strdup(password);
        }
        *replies = array;
    }
    SUCCESS
}
