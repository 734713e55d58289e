//! The outcome of a recorded call. Errors are classified as definite rejections or as unknown outcomes, because the
//! oracles must allow that a call with an unknown outcome took effect.

use kontiki::error::{Code, Refusal};

use super::Reply;

/// The outcome of a recorded call: a response, a definite rejection, or unknown.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The call succeeded with this response.
    Ok(Reply),
    /// The call was rejected with an error that guarantees that it had no effect.
    Refused {
        /// The gRPC status code of the error.
        code: i32,
        /// The message of the error.
        message: String,
    },
    /// The call failed or got no response, and may have taken effect or may still do so. The string describes the
    /// failure.
    Unknown(String),
}

impl Outcome {
    /// The text of `Outcome::Unknown` for a call whose client gave up before a response arrived.
    pub const NO_RESPONSE: &str = "no answer";

    /// The text of `Outcome::Unknown` that marks a transaction which a member may run on behalf of a lock or election
    /// call.
    pub const NOTE: &str = "done by the member";

    /// The text of `Outcome::Unknown` for a simulated call that reached no member.
    pub const UNDELIVERED: &str = "connection refused";

    /// The error with which a member sends a call to the client's next endpoint. The client repeats even a write, so
    /// the call must never take effect.
    pub const REDIRECTED: &str = "there is no connection available";

    /// Classifies a failed call by its gRPC status, as `Refused` if it certainly had no effect. Timeouts, lost leaders,
    /// lost connections and unrecognized errors give `Unknown`.
    pub fn from_status(code: i32, message: &str) -> Self {
        const CERTAIN: [Code; 9] = [
            Code::InvalidArgument,
            Code::NotFound,
            Code::PermissionDenied,
            Code::ResourceExhausted,
            Code::FailedPrecondition,
            Code::OutOfRange,
            Code::Unimplemented,
            Code::DataLoss,
            Code::Unauthenticated,
        ];
        // These are definite rejections, although they have etcd's catch-all code `Unknown`.
        const CERTAIN_TEXTS: [Refusal; 2] = [Refusal::TooManyRequests, Refusal::NotEnoughStartedMembers];
        let certain = CERTAIN.iter().any(|known| *known as i32 == code)
            || CERTAIN_TEXTS.iter().any(|known| known.to_string() == message)
            || message == Self::REDIRECTED;
        if certain {
            Self::Refused { code, message: message.to_owned() }
        } else {
            Self::Unknown(message.to_owned())
        }
    }

    /// Classifies the error of a member that was called directly, without gRPC, in the same way as
    /// [`Outcome::from_status`].
    pub fn from_refusal(refusal: Refusal) -> Self {
        Self::from_status(refusal.code() as i32, &refusal.to_string())
    }

    /// Returns the response if the call succeeded.
    pub const fn reply(&self) -> Option<&Reply> {
        match self {
            Self::Ok(reply) => Some(reply),
            Self::Refused { .. } | Self::Unknown(_) => None,
        }
    }

    /// Returns true if it is not known whether the call took effect.
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }

    /// Returns true if the call's outcome is unknown, and its request may have reached a member.
    pub(crate) fn may_take_effect(&self) -> bool {
        matches!(self, Self::Unknown(text) if text != Self::UNDELIVERED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_may_take_effect_have_an_unknown_outcome() {
        for refusal in [
            Refusal::Timeout,
            Refusal::NoLeader,
            Refusal::LeaderChanged,
            Refusal::DeadlineExceeded,
            Refusal::Stopped,
            Refusal::TimeoutApply,
        ] {
            assert!(Outcome::from_refusal(refusal).is_unknown(), "{refusal}");
        }
        assert!(Outcome::from_status(4, "Deadline expired").is_unknown());
        assert!(Outcome::from_status(13, "broken pipe").is_unknown());
    }

    #[test]
    fn definite_rejections_have_a_known_outcome() {
        for refusal in [
            Refusal::EmptyKey,
            Refusal::Compacted,
            Refusal::LeaseNotFound,
            Refusal::TooManyRequests,
            Refusal::NoSpace,
        ] {
            assert!(!Outcome::from_refusal(refusal).is_unknown(), "{refusal}");
        }
    }
}
