//! `--server`, `--token` and `--agent-token`: the cluster to join, and the secrets with which others may join this one.

use anyhow::{Context, Result, bail, ensure};
use isopod_cli::flag_file;
use isopod_membership::{Join, JoinToken, SharedSecret};
use std::path::Path;

const UNPAIRED: &str = "--server and --token must be specified together; `isopod token create` on a server \
                        prints a token (--node for an agent)";

/// Reads a flag whose value is a token, or `@FILE`.
fn read(flag: &str, value: Option<&str>) -> Result<Option<JoinToken>> {
    let Some(value) = value else { return Ok(None) };
    let text = match value.strip_prefix('@') {
        Some(path) => flag_file::text(flag, Path::new(path))?,
        None => value.to_owned(),
    };
    let token = text.parse::<JoinToken>();
    // The value may be a secret after all, so no message shows it.
    let advice = format!("to read the token from a file, write --{flag} @FILE");
    let is_file = Path::new(value).is_file();
    let is_path = is_file || value.starts_with(['/', '.', '~']);
    match token {
        Err(error) if is_path => anyhow::bail!("--{flag}: {error}; {advice}"),
        Ok(token) if is_file => {
            eprintln!(
                "warning: --{flag} is the name of a file, and that name is used as the secret; {advice}"
            );
            Ok(Some(token))
        }
        token => token.map(Some).with_context(|| format!("--{flag}")),
    }
}

/// The server that an agent joins, and the token for it.
pub(crate) fn join(server: Option<String>, token: Option<&str>) -> Result<Option<Join>> {
    ensure!(server.is_some() == token.is_some(), "{UNPAIRED}");
    Ok(server.zip(read("token", token)?).map(|(server, token)| Join::new(server, token)))
}

/// The values of a server's `--token` and `--agent-token`.
#[derive(Debug, Clone)]
pub(crate) struct ServerTokens {
    token: Option<JoinToken>,
    agent_token: Option<JoinToken>,
}

fn shared(token: Option<&JoinToken>) -> Option<&SharedSecret> {
    match token? {
        JoinToken::Shared(secret) => Some(secret),
        JoinToken::Issued(_) => None,
    }
}

impl ServerTokens {
    pub(super) fn new(token: Option<&str>, agent_token: Option<&str>) -> Result<Self> {
        let (token, agent_token) = (read("token", token)?, read("agent-token", agent_token)?);
        if let Some(JoinToken::Issued(_)) = agent_token {
            bail!(
                "--agent-token takes a secret of your own; a token from `isopod token create` works without this flag"
            );
        }
        ensure!(
            agent_token.is_none() || agent_token != token,
            "--agent-token must differ from --token, which also lets servers join"
        );
        Ok(Self { token, agent_token })
    }

    /// The cluster to join. Without `--server`, only a shared secret has a use.
    pub(super) fn join(&self, server: Option<String>) -> Result<Option<Join>> {
        match (server, &self.token) {
            (Some(server), Some(token)) => Ok(Some(Join::new(server, token.clone()))),
            (None, None | Some(JoinToken::Shared(_))) => Ok(None),
            _ => bail!("{UNPAIRED}"),
        }
    }

    /// The secret for servers and agents, and the one for agents alone.
    pub(crate) fn shared(&self) -> (Option<&SharedSecret>, Option<&SharedSecret>) {
        (shared(self.token.as_ref()), shared(self.agent_token.as_ref()))
    }

    /// The text of the secret for servers and agents.
    pub(super) fn shared_text(&self) -> Option<String> {
        self.token.as_ref().filter(|token| matches!(token, JoinToken::Shared(_))).map(JoinToken::expose)
    }

    /// The tokens that are set, by flag.
    pub(crate) fn by_flag(&self) -> impl Iterator<Item = (&'static str, &JoinToken)> {
        let all = [("token", &self.token), ("agent-token", &self.agent_token)];
        all.into_iter().filter_map(|(flag, token)| Some((flag, token.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_token_requires_a_server_url_but_a_shared_secret_does_not() {
        let (secret, issued) =
            ("a secret of my own choice", format!("{}.abcdef.0123456789abcdef", "7".repeat(64)));
        let joins = |token: &str, server: Option<&str>| {
            ServerTokens::new(Some(token), None)?.join(server.map(str::to_owned)).map(|join| join.is_some())
        };
        assert_eq!([joins(secret, None).ok(), joins(secret, Some("u")).ok()], [Some(false), Some(true)]);
        assert_eq!([joins(&issued, None).ok(), joins(&issued, Some("u")).ok()], [None, Some(true)]);
        assert!(ServerTokens::new(Some(secret), Some(secret)).is_err());
        assert!(ServerTokens::new(None, Some(&issued)).is_err());
        assert!(join(None, Some(secret)).is_err());
    }

    #[test]
    fn a_path_without_its_at_sign_gets_advice_and_is_not_shown() {
        let error = |value| format!("{:#}", read("token", Some(value)).expect_err("too short"));
        assert!(error("/share/t0").ends_with("--token @FILE") && !error("/share/t0").contains("t0"));
        assert!(!error("short").contains("@FILE"));
    }
}
