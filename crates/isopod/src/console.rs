//! `isopod console`: the web console, opened as the user of the kubeconfig.
//!
//! The address carries a token behind the `#`, which browsers send to nobody. Who has a certificate gets one made that is
//! good for a while. On the command line of a browser everybody on the machine could read it, so `--open` hands over a file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::access::AccessFlags;
use crate::config::duration;

/// Longest life that the server gives a token.
const TTL_MAX: Duration = Duration::from_secs(12 * 60 * 60);

/// Flags of `isopod console`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    access: AccessFlags,
    /// How long the login is good for, at most 12h; a kubeconfig's own token ends when it ends
    #[arg(long, default_value = "1h")]
    ttl: String,
    /// Open it in the browser of this desktop too
    #[arg(long)]
    open: bool,
}

/// Exchanges the certificate that the client shows for a token.
async fn exchange(client: &kube::Client, seconds: u64) -> Result<String> {
    let request = http::Request::post(format!("/console/token?seconds={seconds}")).body(Vec::new())?;
    let answer: isopod_api::Value = client.request(request).await.context("log in")?;
    Ok(answer["token"].as_str().context("the server gives no token")?.to_owned())
}

/// A page that leads to an address.
fn page(url: &str) -> String {
    let url = url.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    format!(
        "<!doctype html><meta charset=\"utf-8\"><title>isopod</title>\
         <meta http-equiv=\"refresh\" content=\"0;url={url}\"><a href=\"{url}\">isopod</a>\n"
    )
}

/// Where the page lies: in a directory that is the user's alone.
fn place() -> Result<PathBuf> {
    let directory = match std::env::var_os("XDG_RUNTIME_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::home_dir().context("there is no home directory")?.join(".cache/isopod"),
    };
    isopod_pki::make_directory(&directory)?;
    Ok(directory.join("isopod-console.html"))
}

async fn open(path: &Path) -> Result<()> {
    let opened = tokio::process::Command::new("xdg-open").arg(path).status().await;
    if !opened.context("run xdg-open")?.success() {
        bail!("xdg-open found no browser");
    }
    Ok(())
}

/// Runs the command.
pub(crate) async fn run(args: ConsoleArgs) -> Result<()> {
    let ttl = duration(&args.ttl).map_err(anyhow::Error::msg).context("--ttl")?;
    if ttl.as_secs() == 0 || ttl > TTL_MAX {
        bail!("--ttl: a login lasts for a second at least, and for at most 12h");
    }
    let access = args.access.open().await?;
    let server = &access.server;
    let request = http::Request::get("/console/").body(kube::client::Body::empty())?;
    let answer = access.client.send(request).await.with_context(|| format!("ask {server}"))?;
    if !answer.status().is_success() {
        bail!("{server} serves no console: it is turned off there, or this is no isopod");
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
        open(&path).await.context("open the address above yourself")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_address_stays_one() {
        let page = super::page("https://a/\"><script>&#token=x");
        assert!(page.contains("url=https://a/&quot;>&lt;script>&amp;#token=x\""), "{page}");
    }
}
