//! Which images a pod may use without proof that it could pull them (`imagePullCredentialsVerificationPolicy`).

use isopod_cri::Reference;

/// When a pod's credentials are verified for an image that is on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CredentialVerification {
    /// Never: any pod may use an image that is on the node.
    NeverVerify,
    /// For images that this kubelet pulled, not for imported ones.
    #[default]
    NeverVerifyPreloadedImages,
    /// For all images except these: names without tag and digest, or prefixes that end in `/*`.
    NeverVerifyAllowlistedImages(Vec<String>),
    /// For every image.
    AlwaysVerify,
}

/// Why the image credential verification settings are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerificationPolicyError {
    /// No policy has this name.
    #[error("unknown image credential verification policy {0:?}")]
    UnknownPolicy(String),
    /// An allowlist was given with a policy that takes none.
    #[error("an image allowlist requires the policy NeverVerifyAllowlistedImages")]
    UnexpectedAllowlist,
    /// This allowlist entry is malformed.
    #[error("{0:?} is neither a fully qualified image name without a tag nor a prefix ending in /*")]
    InvalidPattern(String),
}

impl CredentialVerification {
    /// Parses upstream's policy name and the image allowlist.
    ///
    /// # Errors
    /// The policy or the allowlist is invalid.
    pub fn parse(policy: &str, allowlist: &[String]) -> Result<Self, VerificationPolicyError> {
        let policy = match policy {
            "NeverVerify" => Self::NeverVerify,
            "NeverVerifyPreloadedImages" => Self::NeverVerifyPreloadedImages,
            "AlwaysVerify" => Self::AlwaysVerify,
            "NeverVerifyAllowlistedImages" => {
                allowlist.iter().try_for_each(|pattern| check(pattern))?;
                return Ok(Self::NeverVerifyAllowlistedImages(allowlist.to_vec()));
            }
            other => return Err(VerificationPolicyError::UnknownPolicy(other.to_owned())),
        };
        match allowlist {
            [] => Ok(policy),
            _ => Err(VerificationPolicyError::UnexpectedAllowlist),
        }
    }

    /// Whether a pod has to prove that it could pull an image, by its name without tag and digest.
    pub(super) fn requires_verification(&self, name: &str, pulled_by_kubelet: bool) -> bool {
        match self {
            Self::NeverVerify => false,
            Self::NeverVerifyPreloadedImages => pulled_by_kubelet,
            Self::NeverVerifyAllowlistedImages(allowed) => {
                !allowed.iter().any(|pattern| match pattern.strip_suffix('*') {
                    Some(beginning) => name.starts_with(beginning),
                    None => name == pattern,
                })
            }
            Self::AlwaysVerify => true,
        }
    }
}

fn check(pattern: &str) -> Result<(), VerificationPolicyError> {
    let is_fine = match pattern.strip_suffix("/*") {
        Some(beginning) => !beginning.is_empty() && !beginning.contains(['*', ' ']),
        None => Reference::parse(pattern).is_ok_and(|reference| reference.name() == pattern),
    };
    match is_fine {
        true => Ok(()),
        false => Err(VerificationPolicyError::InvalidPattern(pattern.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_policies_decide_which_images_need_credentials() {
        let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>();
        let parse = |policy: &str, items: &[&str]| CredentialVerification::parse(policy, &list(items));
        let asks = |policy: &str, pulled| {
            parse(policy, &[]).unwrap().requires_verification("docker.io/library/x", pulled)
        };
        assert_eq!((asks("NeverVerify", true), asks("AlwaysVerify", false)), (false, true));
        let preloaded = "NeverVerifyPreloadedImages";
        assert_eq!((asks(preloaded, false), asks(preloaded, true)), (false, true));
        let allowlisted = "NeverVerifyAllowlistedImages";
        let some = parse(allowlisted, &["docker.io/library/x", "reg.example/team/*"]).unwrap();
        for (name, asked) in [
            ("docker.io/library/x", false),
            ("docker.io/library/xy", true),
            ("reg.example/team/a/b", false),
            ("reg.example/teams", true),
        ] {
            assert_eq!(some.requires_verification(name, false), asked, "{name}");
        }
        for wrong in ["x", "reg.example/x:1", "*", "/*", "reg.*/x", "reg.example/x*"] {
            assert!(parse(allowlisted, &[wrong]).is_err(), "{wrong}");
        }
        assert!(parse(preloaded, &["docker.io/library/x"]).is_err() && parse("Sometimes", &[]).is_err());
    }
}
