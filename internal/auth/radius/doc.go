// Package radius verifies passwords against RADIUS servers. It implements the radius: and radius-next: actions.
//
//	route = ^/staff radius:realm=Staff,server=10.0.0.1:1812|10.0.0.2:1812,secret_file=/etc/cohort/radius.secret
//
// A Backend opens up to 16 sockets per server, which all logins share. Each socket carries up to 256 outstanding
// requests, and further logins queue. At most 64 outstanding requests may have been sent in the last 50 ms, which paces
// a burst of logins to the rate at which the server responds. Idle sockets are closed.
//
// Every request has a Message-Authenticator as its first attribute. A response is accepted only if it comes from the
// server's address, matches the port and Identifier of the request, and has a valid Response Authenticator (RFC 2865,
// section 3) and, unless the rule waives it, a valid Message-Authenticator (RFC 3579, section 3.2). Other packets are
// discarded while the request keeps waiting. All errors fail closed.
//
// A server is marked down if it is unreachable, or if a request times out and the server has responded to no other
// request in that time. Logins then fail over to the next server. While there are logins, the failed server is probed
// once per second: with Status-Server (RFC 5997) if status_server=on, and otherwise with a copy of a login. If all
// servers are down, logins fail at once with 503, except for the one per second that serves as the probe.
//
// layeh.com/radius is used only to encode packets and attributes. Its client needs a socket per request and checks
// neither the Identifier nor the Message-Authenticator.
package radius
