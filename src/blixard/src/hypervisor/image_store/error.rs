//! Errors about images.

use std::io;

pub type Result<T> = std::result::Result<T, ImageError>;

/// An error about an image. Each text names the value and the way out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    #[error("{0}")]
    NotFound(String),
    /// The reference or the content cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// A checksum or a signature is wrong.
    #[error("{0}")]
    Unverified(String),
    /// A transfer broke. The next one continues it.
    #[error("{0}")]
    Transfer(String),
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    InUse(String),
    /// A file or a program of the host failed.
    #[error("{0}")]
    Failed(String),
}

impl ImageError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "BLX-IMAGE-001",
            Self::Invalid(_) => "BLX-IMAGE-002",
            Self::Unverified(_) => "BLX-IMAGE-003",
            Self::Transfer(_) => "BLX-IMAGE-004",
            Self::NoSpace(_) => "BLX-IMAGE-005",
            Self::InUse(_) => "BLX-IMAGE-006",
            Self::Failed(_) => "BLX-IMAGE-007",
        }
    }
}

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        // Errors without a number come from decoders, and may quote the image.
        if error.raw_os_error().is_none() {
            let reason = error.to_string().replace(char::is_control, "?");
            return Self::Invalid(format!("cannot unpack the image: {reason:.300}. Check its file."));
        }
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace("the disk with the images is full: free some space".into())
            }
            _ => Self::Failed(format!("cannot read or write an image: {error}. Check the disk.")),
        }
    }
}
