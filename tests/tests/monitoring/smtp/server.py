"""server.py PACKAGES DIR: runs aiosmtpd on loopback, and appends each decoded message to DIR/mail.

Port 25 is unencrypted, 465 uses TLS, and 587 requires STARTTLS and a login. DIR has the certificate
and key. DIR/mail is created when the ports are open. The mailbox "deleted" does not exist.
"""

import asyncio
import email
import email.policy
import os
import ssl
import sys

sys.path.insert(0, sys.argv[1])
from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("deleted@"):
            return "550 5.1.1 User unknown"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        with open("mail", "a") as mail:
            body = message.get_content().split()
            print(envelope.mail_from, *envelope.rcpt_tos, message["subject"], *body, file=mail)
        return "250 OK"


def authenticate(server, session, envelope, mechanism, login):
    return AuthResult(success=tuple(login) == (b"shoal@example.com", b"hunter2/@"), handled=False)


async def main():
    os.chdir(sys.argv[2])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("smtp.crt", "smtp.key")

    def smtp(**options):
        return lambda: SMTP(Handler(), hostname="localhost", **options)

    submission = smtp(tls_context=tls, require_starttls=True, auth_required=True, authenticator=authenticate)
    listen = asyncio.get_running_loop().create_server
    await listen(smtp(), "127.0.0.1", 25)
    await listen(smtp(), "127.0.0.1", 465, ssl=tls)
    server = await listen(submission, "127.0.0.1", 587)
    open("mail", "w").close()
    await server.serve_forever()


asyncio.run(main())
