// Package spnego lets in whoever has a Kerberos ticket: the actions spnego: and spnego-next:.
//
//	route = ^/staff spnego:HTTP@www.example.org,keytab=/etc/cohort/http.keytab
//
// A client that is answered 401 with "WWW-Authenticate: Negotiate" asks its KDC for a ticket and comes back with
// a token (RFC 4559): SPNEGO (RFC 4178) around a Kerberos AP-REQ (RFC 4121, 4.1), or the AP-REQ alone. The ticket
// in it is sealed with a key that is in the keytab, so that no KDC is asked, and nothing is waited for. Where the
// client wants to know who it talks to, the answer has an AP-REP.
//
// Kerberos ends in one leg. A client that likes another mechanism better, and knows Kerberos too, is told to use it
// (Continue). Its next token stands for itself, on whichever connection; but the client will not believe that
// nobody changed what it offered unless that is signed, and so its offer is kept for a minute, by its connection.
//
// What strangers send is read here, as strict DER; gokrb5 opens and seals, nothing else, and is behind the
// interface sealer. Nobody is anybody before everything has been checked: see acceptor.accept.
package spnego
