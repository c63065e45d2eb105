// Package uwsgi proves that Python, Perl and Ruby applications run as they do under uWSGI, and that the migration guide
// works. Package conformance compares the routing rules.
//
// It needs the tag integration, and uWSGI, gunicorn and the other packages of "make tools". Some tests need root.
package uwsgi
