// Package gateway proves that TLS, logins, upstreams and WebDAV work with real servers and clients, and that no login can
// be bypassed.
//
// It needs the tag integration, root for namespaces, and Pebble, slapd, FreeRADIUS and the other packages of "make tools".
package gateway
