// Package radius asks RADIUS servers who a client is: the actions radius: and radius-next:.
//
//	route = ^/staff radius:realm=Staff,server=10.0.0.1:1812|10.0.0.2:1812,secret_file=/etc/cohort/radius.secret
//
// A Backend keeps up to 16 sockets to each of its servers, shared by all logins: up to 256 wait on one for their
// answers, the rest for a place. Of these at most 64 were sent in the last 50 ms: a crowd goes to a server as fast as
// it answers. A socket that nobody needs is closed after a while.
//
// Every request is signed with a Message-Authenticator before all else, and an answer counts only if it comes from the
// server's address to the port and with the identifier of the request, has the right Response Authenticator (RFC 2865,
// 3) and, unless the rule says otherwise, the right Message-Authenticator (RFC 3579, 3.2). Whatever is not such an
// answer is passed over, and the true one waited for. Whatever fails lets nobody in.
//
// A server is dead when nobody listens there, or when it let a request go without an answer and answered no other
// one meanwhile. Then the next of the list is asked, and once a second, while there are logins, one request finds
// out whether it is back: a Status-Server (RFC 5997) with status_server=on, else a copy of a login. With no server
// left, logins are answered 503 at once, but for the one of each second.
//
// layeh.com/radius is used for packets and attributes only. Its own exchange needs a socket for each request,
// compares no identifier, and looks at no Message-Authenticator.
package radius
