//! Sends messages through an SMTP server. URLs are secrets, so no error contains one.

use std::net::IpAddr;
use std::time::Duration;

use lettre::address::Envelope;
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Message, Tokio1Executor};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use shoal_core::alert::outbox::Batch;
use shoal_core::alert::sender::Sender;
use shoal_core::store::Notifier;
use shoal_proto::v1::NotifierOptions;

use super::message;
use super::webhook::MAX_URL_LEN;
use crate::random;

/// Time limit for a whole SMTP session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RECIPIENTS: usize = 20;
const MAX_ADDRESS_LEN: usize = 320;
const MAX_BODY_LEN: usize = 256 << 10;

type Transport = AsyncSmtpTransport<Tokio1Executor>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum EmailError {
    #[error(
        "invalid URL: expected smtp://[USER:PASSWORD@]HOST[:PORT][?tls=required|none] or \
         smtps://[USER:PASSWORD@]HOST[:PORT], with special characters percent-encoded"
    )]
    Url,
    #[error("cannot send a password to another host without TLS; remove \"?tls=none\"")]
    ClearTextPassword,
    #[error("email needs between 1 and {MAX_RECIPIENTS} recipients (--to)")]
    Recipients,
    #[error("invalid email address \"{0:.100}\": expected USER@DOMAIN or NAME <USER@DOMAIN>")]
    Address(String),
    #[error("cannot build the email: {0}")]
    Message(#[from] lettre::error::Error),
    #[error("cannot send the email: {:.400}", .0.to_string().replace(char::is_control, " "))]
    Smtp(#[from] smtp::Error),
    #[error(
        "the mail server did not respond within {SESSION_TIMEOUT:?}; check the port and scheme"
    )]
    Timeout,
    #[error("the other recipients got the email, but not {}: {cause}", .missed.join(", "))]
    Partial { missed: Vec<String>, cause: Box<EmailError> },
}

impl EmailError {
    /// Returns whether the server has refused the message with a 5xx reply.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, Self::Smtp(error) if error.is_permanent())
    }

    /// Returns whether this is a reply that may concern only one recipient. The replies to a failed
    /// login (RFC 4954, section 6) and to an unavailable service (421) concern all.
    fn may_concern_one_recipient(&self) -> bool {
        let Self::Smtp(error) = self else { return false };
        let code = error.status().map(u16::from);
        code.is_some_and(|code| !matches!(code, 421 | 432 | 454 | 530 | 534 | 535 | 538))
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Encryption {
    None,
    StartTls,
    Tls,
}

/// The parts of an SMTP URL.
struct Server {
    host: String,
    port: u16,
    encryption: Encryption,
    user: String,
    password: String,
}

impl Server {
    fn parse(text: &str) -> Result<Self, EmailError> {
        let url = Url::parse(text).map_err(|_| EmailError::Url)?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if text.len() > MAX_URL_LEN
            || host.is_empty()
            || url.path().len() > 1
            || url.fragment().is_some()
        {
            return Err(EmailError::Url);
        }
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let (encryption, port) = match (url.scheme(), url.query()) {
            ("smtps", None) => (Encryption::Tls, 465),
            ("smtp", Some("tls=none")) => (Encryption::None, 25),
            ("smtp", None) if is_local => (Encryption::None, 25),
            ("smtp", None | Some("tls=required")) => (Encryption::StartTls, 587),
            _ => return Err(EmailError::Url),
        };
        let [user, password] = [url.username(), url.password().unwrap_or_default()]
            .map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
        let has_partial_credentials = user.is_empty() != password.is_empty();
        if has_partial_credentials {
            return Err(EmailError::Url);
        }
        if encryption == Encryption::None && !is_local && !password.is_empty() {
            return Err(EmailError::ClearTextPassword);
        }
        Ok(Self { host, port: url.port().unwrap_or(port), encryption, user, password })
    }

    fn into_transport(self) -> Result<Transport, EmailError> {
        let mut builder = match self.encryption {
            Encryption::None => Transport::builder_dangerous(&self.host),
            Encryption::StartTls => Transport::starttls_relay(&self.host)?,
            Encryption::Tls => Transport::relay(&self.host)?,
        };
        if !self.user.is_empty() {
            builder = builder.credentials(Credentials::new(self.user, self.password));
        }
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Ok(builder.port(self.port).hello_name(ClientId::Domain(host_name)).build())
    }
}

fn mailbox(text: &str) -> Result<Mailbox, EmailError> {
    let is_plain = text.len() <= MAX_ADDRESS_LEN && !text.contains(char::is_control);
    let parsed = is_plain.then(|| text.trim().parse().ok()).flatten();
    parsed.ok_or_else(|| EmailError::Address(text.escape_debug().to_string()))
}

/// Starts a message with its sender and recipients.
fn headers(server: &Server, options: &NotifierOptions) -> Result<MessageBuilder, EmailError> {
    let recipients = &options.email_to;
    let first = recipients.first().filter(|_| recipients.len() <= MAX_RECIPIENTS);
    let first = first.ok_or(EmailError::Recipients)?;
    let from = match options.email_from.as_str() {
        "" => mailbox(&server.user).or_else(|_| mailbox(first))?,
        from => mailbox(from)?,
    };
    let id = format!("<{:032x}@{}>", random::bits(), from.email.domain());
    let builder =
        Message::builder().from(from).message_id(Some(id)).header(ContentType::TEXT_PLAIN);
    recipients.iter().try_fold(builder, |builder, to| Ok(builder.to(mailbox(to)?)))
}

/// Validates the URL and the addresses of an email notifier.
pub(crate) fn check(url: &str, options: &NotifierOptions) -> Result<(), EmailError> {
    headers(&Server::parse(url)?, options)?.body(String::new())?;
    Ok(())
}

/// Sends `batch` as one email. A recipient that the server refuses does not affect the others.
pub(super) async fn send(
    sender: &Sender,
    notifier: &Notifier,
    batch: &Batch,
) -> Result<(), EmailError> {
    let server = Server::parse(&notifier.url)?;
    let email = headers(&server, &notifier.options)?
        .subject(message::email_subject(sender, batch))
        .body(message::text(sender, batch, MAX_BODY_LEN))?;
    let transport = server.into_transport()?;
    let (envelope, content) = (email.envelope(), email.formatted());

    // A refused recipient ends the session before the content is sent.
    match submit(&transport, envelope, &content).await {
        Err(error) if envelope.to().len() > 1 && error.may_concern_one_recipient() => {
            submit_to_each(&transport, envelope, &content).await
        }
        result => result,
    }
}

/// Sends `content` in one session.
async fn submit(
    transport: &Transport,
    envelope: &Envelope,
    content: &[u8],
) -> Result<(), EmailError> {
    let sent = tokio::time::timeout(SESSION_TIMEOUT, transport.send_raw(envelope, content)).await;
    sent.map_err(|_| EmailError::Timeout)??;
    Ok(())
}

/// Sends `content` in one session per recipient. Unlike lettre's `allow_partial_recipients`, this
/// reveals which addresses the server refuses.
async fn submit_to_each(
    transport: &Transport,
    envelope: &Envelope,
    content: &[u8],
) -> Result<(), EmailError> {
    let mut missed = Vec::new();
    let mut last_error: Option<EmailError> = None;
    for recipient in envelope.to() {
        // Once the server itself fails, each further session could cost a timeout.
        if last_error.as_ref().is_none_or(EmailError::may_concern_one_recipient) {
            let single = Envelope::new(envelope.from().cloned(), vec![recipient.clone()])?;
            match submit(transport, &single, content).await {
                Ok(()) => continue,
                Err(error) => last_error = Some(error),
            }
        }
        missed.push(recipient.to_string());
    }

    match last_error {
        None => Ok(()),
        Some(error) if missed.len() == envelope.to().len() => Err(error),
        Some(error) => Err(EmailError::Partial { missed, cause: Box::new(error) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mail_to_another_host_is_encrypted_by_default() {
        for (url, expected) in [
            ("smtp://me:pw@mail.test", Some((Encryption::StartTls, 587))),
            ("smtp://mail.test:25", Some((Encryption::StartTls, 25))),
            ("smtps://mail.test", Some((Encryption::Tls, 465))),
            ("smtp://mail.test?tls=none", Some((Encryption::None, 25))),
            ("smtp://me:pw@[::1]", Some((Encryption::None, 25))),
            ("smtp://me:pw@mail.test?tls=none", None),
            ("smtp://me:12/34@mail.test", None),
            ("smtp://mail.test?tls=maybe", None),
            ("https://mail.test", None),
        ] {
            let server = Server::parse(url).ok();
            assert_eq!(server.map(|server| (server.encryption, server.port)), expected, "{url}");
        }
    }

    #[test]
    fn addresses_cannot_inject_headers() {
        assert!(mailbox("Ops <ops@example.com>").is_ok());
        assert!(mailbox("ops@example.com\r\nBcc: other@example.com").is_err());
    }
}
