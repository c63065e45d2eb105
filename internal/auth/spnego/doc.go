// Package spnego authenticates HTTP clients with Kerberos tickets. It implements the spnego: and spnego-next: actions.
//
//	route = ^/staff spnego:HTTP@www.example.org,keytab=/etc/cohort/http.keytab
//
// A client that receives a 401 with "WWW-Authenticate: Negotiate" obtains a ticket from its KDC and retries with a
// token (RFC 4559). The token is a Kerberos AP-REQ (RFC 4121, section 4.1), usually wrapped in SPNEGO (RFC 4178). The
// ticket is decrypted with a key from the keytab, so the server never contacts the KDC. If the client requests mutual
// authentication, the response carries an AP-REP.
//
// Kerberos completes in one round trip. A client that prefers another mechanism but also offers Kerberos is asked to use
// Kerberos (auth.Continue). Its next token is self-contained and may arrive on any connection. However, the client then
// expects a mechListMIC as protection against a downgrade, so its mechanism list is cached per connection for one
// minute.
//
// This package parses tokens itself, as strict DER, and has its own acceptor. It uses gokrb5 only for cryptography, behind
// the cryptoProvider interface, and to decode the groups in a PAC. gokrb5 v8.4.4 is unmaintained, and its parser and acceptor
// do not suit a server that untrusted clients reach:
//
//   - They panic before any authentication, on an empty list of mechanisms and on a short ciphertext.
//   - They cannot produce an AP-REP, so a client that requests mutual authentication rejects the server.
//   - They consider only the first mechanism of the list, so a Windows client that prefers another one fails.
//   - Their replay cache belongs to one process, and its check and insertion are not atomic. A cluster needs a shared one.
//   - They accept a ticket for any principal in the keytab, not only for the configured service.
//
// No identity is trusted until all checks have passed; see acceptor.accept.
package spnego
