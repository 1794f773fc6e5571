//! The messages of UPnP's Internet Gateway Device: discovery, description, and SOAP calls (UPnP
//! Device Architecture 1.1; WANIPConnection 1 and 2).

use crate::Port;
use outside::xml::each_text;
use quick_xml::escape::escape;
use std::net::IpAddr;

/// The maximum number of WAN connections that are considered.
const CONNECTIONS_MAX: usize = 4;
/// The router has no mapping for the port.
pub(crate) const NO_SUCH_PORT: u16 = 714;
/// The port is forwarded to another device in the LAN.
pub(crate) const CONFLICT: u16 = 718;
/// The router supports only permanent mappings.
pub(crate) const ONLY_PERMANENT: u16 = 725;

/// The address of a document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Url {
    /// The host as the router reported it, for the `Host` header. The bus connects to the router
    /// regardless, but some routers respond only to their own name.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) path: String,
}

impl Url {
    fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("http://")?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let port = match host.rsplit_once(':') {
            Some((_, port)) => port.parse().ok()?,
            None => 80,
        };
        Self::new(host, port, path)
    }

    /// `None` if the host or the path has invalid characters.
    fn new(host: &str, port: u16, path: &str) -> Option<Self> {
        let mut bytes = host.bytes().chain(path.bytes());
        let is_valid = bytes.all(|byte| byte.is_ascii_graphic());
        let (host, path) = (host.into(), format!("/{}", path.trim_start_matches('/')));
        is_valid.then_some(Self { host, port, path })
    }
}

/// Extracts the URL of the device description from the response to a search.
pub(crate) fn read_search(answer: &str) -> Option<Url> {
    let headers = answer.lines().filter_map(|line| line.split_once(':'));
    let mut locations = headers.filter(|(name, _)| name.trim().eq_ignore_ascii_case("location"));
    Url::parse(locations.next()?.1.trim())
}

/// A router's port mapping service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Control {
    /// Its control URL.
    pub(crate) url: Url,
    service: String,
}

impl Control {
    /// Finds the service of each WAN connection in the description fetched from `at`.
    pub(crate) fn find_all(description: &[u8], at: &Url) -> Vec<Self> {
        let (mut base, mut service, mut found) = (None, String::new(), Vec::new());
        // Many routers send a document that is malformed after the part that is needed.
        let _ = each_text(description, |name, text| match name {
            "URLBase" => base = Url::parse(text.trim()),
            "serviceType" => service = text.trim().to_owned(),
            "controlURL" if found.len() < CONNECTIONS_MAX => {
                let opens_ports = [":WANIPConnection:", ":WANPPPConnection:"];
                if opens_ports.iter().any(|kind| service.contains(kind)) {
                    found.push((service.clone(), text.trim().to_owned()));
                }
            }
            _ => {}
        });
        let base = base.as_ref().unwrap_or(at);
        let control = |(service, url): (String, String)| {
            let url = match url.starts_with("http://") {
                true => Url::parse(&url)?,
                false => Url::new(&base.host, base.port, &url)?,
            };
            // The name becomes part of a header.
            let is_valid = service.bytes().all(|byte| byte.is_ascii_graphic());
            is_valid.then_some(Self { url, service })
        };
        found.into_iter().filter_map(control).collect()
    }

    /// The `SOAPAction` header and the body of a call.
    pub(crate) fn call(&self, action: &str, arguments: &str) -> (String, String) {
        let service = escape(&self.service);
        let body = format!(
            "<?xml version=\"1.0\"?>\r\n<s:Envelope xmlns:s=\"http://schemas.xmlsoap.org/soap/envelope/\" \
             s:encodingStyle=\"http://schemas.xmlsoap.org/soap/encoding/\"><s:Body>\
             <u:{action} xmlns:u=\"{service}\">{arguments}</u:{action}></s:Body></s:Envelope>\r\n"
        );
        (format!("\"{}#{action}\"", self.service), body)
    }
}

/// The SOAP arguments that identify an external port.
pub(crate) fn port(port: Port) -> String {
    let (external, transport) = (port.external, port.transport.name());
    format!(
        "<NewRemoteHost></NewRemoteHost><NewExternalPort>{external}</NewExternalPort><NewProtocol>{transport}</NewProtocol>"
    )
}

/// The arguments of `AddPortMapping`. A duration of zero means permanent.
pub(crate) fn mapping(port: Port, own: IpAddr, seconds: u32) -> String {
    let (external, internal) = (self::port(port), port.internal);
    format!(
        "{external}<NewInternalPort>{internal}</NewInternalPort><NewInternalClient>{own}</NewInternalClient><NewEnabled>1</NewEnabled>\
         <NewPortMappingDescription>trousseau</NewPortMappingDescription><NewLeaseDuration>{seconds}</NewLeaseDuration>"
    )
}

/// The error code in the response to a failed call.
pub(crate) fn error_code(answer: &[u8]) -> Option<u16> {
    text_of(answer, "errorCode")?.parse().ok()
}

/// The text of the last element with this name.
pub(crate) fn text_of(xml: &[u8], wanted: &str) -> Option<String> {
    let mut found = None;
    let _ = each_text(xml, |name, text| {
        if name == wanted {
            found = Some(text.trim().to_owned());
        }
    });
    found
}

/// Documents for tests.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod samples {
    pub(crate) const DESCRIPTION: &str = "<?xml version=\"1.0\"?>\n<root xmlns=\"urn:schemas-upnp-org:device-1-0\">\
        <device><serviceList><service><serviceType>urn:schemas-upnp-org:service:WANCommonInterfaceConfig:1</serviceType>\
        <controlURL>/ctl/CmnIfCfg</controlURL></service><service>\
        <serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType>\
        <controlURL>/ctl/IPConn?a=1&amp;b=2</controlURL></service></serviceList></device></root>";
    pub(crate) const CONFLICT: &str = "<s:Envelope><s:Body><s:Fault><detail><UPnPError><errorCode>718</errorCode>\
        </UPnPError></detail></s:Fault></s:Body></s:Envelope>";
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    fn url(host: &str, port: u16, path: &str) -> Url {
        let (host, path) = (host.into(), path.into());
        Url { host, port, path }
    }

    #[test]
    fn description_urls_are_parsed() {
        let found = |location: &str| {
            read_search(&format!("HTTP/1.1 200 OK\r\nLOCATION:{location}\r\n\r\n"))
        };
        let usual = url("192.168.1.1:5000", 5000, "/d.xml");
        assert_eq!(found(" http://192.168.1.1:5000/d.xml"), Some(usual));
        assert_eq!(found("http://10.0.0.9"), Some(url("10.0.0.9", 80, "/")));
        for invalid in [
            "https://192.168.1.1/",
            "http://a:99999/",
            "http://a/b c",
            "",
        ] {
            assert_eq!(found(invalid), None, "{invalid}");
        }
        assert_eq!(read_search("HTTP/1.1 200 OK\r\n\r\n"), None);
    }

    #[test]
    fn the_service_that_opens_ports_is_found() {
        let at = url("10.0.0.1:5000", 5000, "/d.xml");
        let control = &Control::find_all(samples::DESCRIPTION.as_bytes(), &at)[0];
        assert_eq!(
            control.url,
            url("10.0.0.1:5000", 5000, "/ctl/IPConn?a=1&b=2")
        );
        let (action, body) = control.call("GetExternalIPAddress", "");
        assert_eq!(
            action,
            "\"urn:schemas-upnp-org:service:WANIPConnection:1#GetExternalIPAddress\""
        );
        assert!(body.contains("<u:GetExternalIPAddress xmlns:u=\"urn:schemas"));
        let elsewhere = samples::DESCRIPTION.replace("/ctl/IPConn", "http://10.0.0.1:49000/c");
        assert_eq!(
            Control::find_all(elsewhere.as_bytes(), &at)[0].url.port,
            49000
        );
        assert_eq!(Control::find_all(b"<root><device/></root>", &at), []);
        let with_header = samples::DESCRIPTION.replace("Connection:1", "Connection:1\nA: b");
        assert_eq!(Control::find_all(with_header.as_bytes(), &at), []);
    }

    #[test]
    fn errors_have_a_code() {
        assert_eq!(error_code(samples::CONFLICT.as_bytes()), Some(CONFLICT));
        assert_eq!(error_code(b"<html>"), None);
    }
}
