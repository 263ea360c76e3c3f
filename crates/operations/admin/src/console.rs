//! `isopod console`: opens the web console as the kubeconfig's user.
//!
//! The URL carries a token in its fragment, which browsers do not send. A user with a client certificate is issued a
//! short-lived token. Other local users could read it on the browser's command line, so `--open` passes a file.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use futures::future::LocalBoxFuture;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;

use isopod_api::duration;
use isopod_installation::access::AccessFlags;

/// Maximum token lifetime that the server allows.
const TTL_MAX: Duration = Duration::from_secs(12 * 60 * 60);

/// Flags of `isopod console`.
#[derive(Args, Debug, Clone)]
pub struct ConsoleArgs {
    #[command(flatten)]
    access: AccessFlags,
    /// Lifetime of the login, at most 12h; a token taken from the kubeconfig keeps its own expiry
    #[arg(long, default_value = "1h", value_name = "DURATION")]
    ttl: String,
    /// Also open the URL in the default browser, using xdg-open
    #[arg(long)]
    open: bool,
}

/// Exchanges the client certificate for a token.
async fn exchange(client: &isopod_client::Client, seconds: u64) -> Result<String> {
    let request = http::Request::post(format!("/console/token?seconds={seconds}")).body(Vec::new())?;
    let answer: isopod_api::Value = client.request(request).await.context("failed to log in")?;
    Ok(answer["token"].as_str().context("the server returned no token")?.to_owned())
}

/// An HTML page that redirects to `url`.
fn page(url: &str) -> String {
    let url = url.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    format!(
        "<!doctype html><meta charset=\"utf-8\"><title>isopod</title>\
         <meta http-equiv=\"refresh\" content=\"0;url={url}\"><a href=\"{url}\">isopod</a>\n"
    )
}

/// The path of the redirect page, in a directory private to the user.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
fn place() -> Result<PathBuf> {
    let directory = match std::env::var_os("XDG_RUNTIME_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::home_dir().context("no home directory found")?.join(".cache/isopod"),
    };
    isopod_pki::make_directory(&directory)?;
    Ok(directory.join("isopod-console.html"))
}

async fn open(path: &Path) -> Result<()> {
    let opened = tokio::process::Command::new("xdg-open").arg(path).status().await;
    if !opened.context("failed to run xdg-open")?.success() {
        bail!("xdg-open found no browser");
    }
    Ok(())
}

/// Runs the command.
pub fn run(args: ConsoleArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let ttl = duration::parse(&args.ttl).context("--ttl")?;
        if ttl.as_secs() == 0 || ttl > TTL_MAX {
            bail!("--ttl: must be at least 1s and at most 12h");
        }
        let access = args.access.open().await?;
        let server = &access.server;
        let request = http::Request::get("/console/").body(kube::client::Body::empty())?;
        let answer =
            access.client.send(request).await.with_context(|| format!("failed to query {server}"))?;
        if !answer.status().is_success() {
            bail!("{server} does not serve the console: it is disabled, or the server is not isopod");
        }
        let token = match access.token {
            Some(token) => token,
            None => exchange(&access.client, ttl.as_secs()).await?,
        };
        let url = format!("{server}/console/#token={token}");
        println!("{url}");
        if args.open {
            let path = place()?;
            isopod_pki::write_private(&path, page(&url).as_bytes())?;
            open(&path).await.context("open the URL above manually")?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_redirect_page_html_escapes_the_url() {
        let page = super::page("https://a/\"><script>&#token=x");
        assert!(page.contains("url=https://a/&quot;>&lt;script>&amp;#token=x\""), "{page}");
    }
}
