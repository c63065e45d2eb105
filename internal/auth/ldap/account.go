package ldap

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/auth/krb5"
	"github.com/cohortd/cohort/router"
)

// account is who searches. Without a name and a mechanism that is nobody in particular.
type account struct {
	name      string // a DN; for DIGEST-MD5 the name of a user, for GSSAPI a principal
	password  func() (string, error)
	kerberos  *krb5.Client
	mechanism string // of SASL: external, digest-md5, gssapi or none
}

// greet logs the account in.
func (a *account) greet(ctx context.Context, host string) func(*link) error {
	return func(l *link) error {
		if err := a.bind(ctx, l, host); err != nil {
			return fmt.Errorf("the login of the action itself (binddn=%s): %w", a.name, err)
		}
		return nil
	}
}

func (a *account) bind(ctx context.Context, l *link, host string) error {
	switch {
	case a.mechanism == external:
		return l.ExternalBind()
	case a.mechanism == gssapi:
		return a.kerberos.Login(ctx, "ldap/"+host, func(g *krb5.Login) error { return l.GSSAPIBind(g, "", "") })
	case a.name == "":
		return nil
	}
	password, err := a.password()
	if err != nil {
		return err
	}
	if a.mechanism == digestMD5 {
		return l.MD5Bind(host, a.name, password)
	}
	return l.Bind(a.name, password)
}

// Values of sasl=.
const (
	external  = "external"
	digestMD5 = "digest-md5"
	gssapi    = "gssapi"
)

// readAccount reads who searches.
func readAccount(keys map[string]string, endpoints []endpoint, s *router.Scope) (*account, error) {
	a := &account{name: keys["binddn"]}
	if err := choice(keys, "sasl", &a.mechanism, map[string]string{"": "", external: external, digestMD5: digestMD5, gssapi: gssapi}); err != nil {
		return nil, err
	}
	password, err := readPassword(keys)
	switch {
	case err != nil:
		return nil, err
	case (a.mechanism == gssapi) != (keys["keytab"] != "") || a.mechanism == gssapi && (a.name == "" || password != nil):
		return nil, errors.New("sasl=gssapi needs binddn=, here a principal such as web@EXAMPLE.ORG, and keytab=, and no password; keytab= is for nothing else")
	case a.mechanism == gssapi:
		a.kerberos, err = krb5.New(a.name, keys["keytab"])
		return a, err
	case a.mechanism == external && password != nil:
		return nil, errors.New("sasl=external needs no password: leave bindpw= out")
	case a.mechanism == external && slices.ContainsFunc(endpoints, func(e endpoint) bool { return e.network == "tcp" && (e.tls == nil || e.tls.Certificates == nil) }):
		return nil, errors.New("sasl=external needs cert= and key= and TLS, or ldapi://: the server must see who connects")
	case a.mechanism == digestMD5 && (a.name == "" || password == nil):
		return nil, errors.New("sasl=digest-md5 needs binddn=, here the name of a user, and bindpw= or bindpw_file=")
	case a.mechanism != external && (a.name == "") != (password == nil): // as uWSGI has it
		s.Notice("%s: binddn= and a password have an effect together only: the search is anonymous", s.Action)
		a.name = ""
	}
	a.password = password
	return a, nil
}

// readPassword gives the account's password each time it is needed, or nil when there is none. The file is read
// again when it changes.
func readPassword(keys map[string]string) (func() (string, error), error) {
	text, path := keys["bindpw"], keys["bindpw_file"]
	switch {
	case text != "" && path != "":
		return nil, errors.New("bindpw= and bindpw_file= exclude each other")
	case text != "":
		return func() (string, error) { return text, nil }, nil
	case path == "":
		return nil, nil
	}
	file := router.Watch(path, func(text []byte) (string, error) {
		info, err := os.Stat(path)
		switch password := strings.TrimRight(string(text), "\r\n"); {
		case err != nil:
			return "", err
		case info.Mode().Perm()&0o002 != 0:
			return "", fmt.Errorf("bindpw_file=%s: everybody can write to it: chmod o-w %s", path, path)
		case password == "":
			return "", fmt.Errorf("bindpw_file=%s: it is empty", path)
		default:
			return password, nil
		}
	})
	_, err := file.Value()
	return file.Value, err
}
