//! The signal that stops a container: the one in its configuration, else the image's `STOPSIGNAL`, else SIGTERM.

use isopod_cri::v1::{ContainerConfig, Signal};

use crate::images::ImageConfig;

/// The number of the container's stop signal.
pub(crate) fn of(config: &ContainerConfig, image: &ImageConfig) -> i32 {
    let of_config = Signal::try_from(config.stop_signal).unwrap_or_default();
    let name = match of_config {
        Signal::RuntimeDefault => image.stop_signal.clone(),
        signal => signal.as_str_name().to_owned(),
    };
    parse_signal(&name).unwrap_or(nix::libc::SIGTERM)
}

/// The CRI name of a signal. Where it has several, the first is the usual one.
pub(crate) fn named(number: i32) -> Signal {
    let mut all = (1..).map_while(|value: i32| Signal::try_from(value).ok());
    all.find(|signal| parse_signal(signal.as_str_name()) == Some(number)).unwrap_or_default()
}

/// `SIGTERM`, `TERM`, `15`, `SIGRTMIN+3`, and CRI's `SIGRTMINPLUS3`.
fn parse_signal(name: &str) -> Option<i32> {
    if let Ok(number) = name.parse::<i32>() {
        return (1..=64).contains(&number).then_some(number);
    }
    let name = name.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    // As the kernel and glibc number them.
    let (first, last) = (34, 64);
    if let Some(rest) = name.strip_prefix("RTMIN") {
        let offset = rest.trim_start_matches("PLUS").trim_start_matches('+');
        return Some(first + if offset.is_empty() { 0 } else { offset.parse::<i32>().ok()? });
    }
    if let Some(rest) = name.strip_prefix("RTMAX") {
        let offset = rest.trim_start_matches("MINUS").trim_start_matches('-');
        return Some(last - if offset.is_empty() { 0 } else { offset.parse::<i32>().ok()? });
    }
    let name = match name {
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        other => other,
    };
    format!("SIG{name}").parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_images_stop_signal_is_reported_by_its_cri_name() {
        for (of_image, expected) in [
            ("", Signal::Sigterm),
            ("quit", Signal::Sigquit),
            ("6", Signal::Sigabrt),
            ("SIGRTMIN+3", Signal::Sigrtminplus3),
            ("SIGRTMAX-1", Signal::Sigrtmaxminus1),
        ] {
            let image = ImageConfig { stop_signal: of_image.to_owned(), ..ImageConfig::default() };
            assert_eq!(named(of(&ContainerConfig::default(), &image)), expected, "{of_image}");
        }
    }

    #[test]
    fn signals_parse_by_name_and_number() {
        for (name, number) in [
            ("SIGTERM", Some(15)),
            ("term", Some(15)),
            ("9", Some(9)),
            ("SIGRTMIN+3", Some(37)),
            ("SIGRTMINPLUS3", Some(37)),
            ("SIGRTMAX", Some(64)),
            ("SIGIOT", Some(6)),
            ("65", None),
            ("SIGNOTHING", None),
        ] {
            assert_eq!(parse_signal(name), number, "{name}");
        }
    }
}
