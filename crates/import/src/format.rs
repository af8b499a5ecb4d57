//! Detects the format of a file by its content, because file names are arbitrary.

use crate::sources::ImportError;

/// A format that can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceFormat {
    HaProxy,
    Nginx,
    Ingress,
}

/// The format whose sections begin with this word.
pub(crate) fn of_section(word: &str) -> Option<SourceFormat> {
    match word {
        "global" | "defaults" | "frontend" | "backend" | "listen" | "resolvers" | "peers"
        | "userlist" | "mailers" | "program" | "http-errors" | "ring" | "cache" | "fcgi-app"
        | "log-forward" | "log-profile" | "traces" | "crt-store" | "acme" | "healthcheck" => {
            Some(SourceFormat::HaProxy)
        }
        _ => None,
    }
}

pub(crate) fn detect(path: &str, text: &str) -> Result<SourceFormat, ImportError> {
    let lines = text.lines().map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    if lines.peek().is_none() {
        return Err(ImportError::Empty(path.to_owned()));
    }
    let is_yaml = [".yaml", ".yml", ".json"].iter().any(|ending| path.ends_with(ending));
    if is_yaml || text.trim_start().starts_with('{') {
        return Ok(SourceFormat::Ingress);
    }
    for line in lines {
        let first = line.split_whitespace().next().unwrap_or_default();
        if first.starts_with(".if") {
            return Ok(SourceFormat::HaProxy);
        }
        // HAProxy and NGINX both have `listen`, but only NGINX ends its lines with a semicolon.
        if line.split('#').next().is_some_and(|code| code.trim_end().ends_with(';')) {
            return Ok(SourceFormat::Nginx);
        }
        if let Some(format) = of_section(first) {
            return Ok(format);
        }
        if line == "---" || first.ends_with(':') {
            return Ok(SourceFormat::Ingress);
        }
        if line.contains([';', '{']) {
            return Ok(SourceFormat::Nginx);
        }
        // NGINX breaks lines anywhere; the other formats begin with a distinctive keyword.
        let is_word = first.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        if !is_word {
            break;
        }
    }
    Err(ImportError::UnknownFormat(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_known_by_their_content() {
        for (text, expected) in [
            ("# ours\n\nglobal\n  daemon\n", Some(SourceFormat::HaProxy)),
            ("listen mqtt\n", Some(SourceFormat::HaProxy)),
            (".if defined(A)\nlisten mqtt\n.endif", Some(SourceFormat::HaProxy)),
            ("events {}\nstream {\n", Some(SourceFormat::Nginx)),
            ("upstream emqx\n{\n", Some(SourceFormat::Nginx)),
            ("listen 1883; # mqtt\n", Some(SourceFormat::Nginx)),
            ("user nginx;", Some(SourceFormat::Nginx)),
            ("apiVersion: v1\n", Some(SourceFormat::Ingress)),
            ("---\nkind: ConfigMap\n", Some(SourceFormat::Ingress)),
            ("{\"kind\": \"ConfigMap\"}", Some(SourceFormat::Ingress)),
            ("", None),
            ("Dear all,\nthe frontend is down.\n", None),
        ] {
            assert_eq!(detect("f", text).ok(), expected, "{text}");
        }
        assert_eq!(
            detect("tcp.yaml", "# none yet\n"),
            Err(ImportError::Empty("tcp.yaml".to_owned()))
        );
    }
}
