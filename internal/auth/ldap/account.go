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

// serviceAccount is who searches. Without a name and a mechanism that is nobody in particular.
type serviceAccount struct {
	name      string // a DN; for DIGEST-MD5 the name of a user, for GSSAPI a principal
	password  func() (string, error)
	kerberos  *krb5.Client
	mechanism string // of SASL: external, digest-md5, gssapi or none
}

// bindFunc logs the account in.
func (a *serviceAccount) bindFunc(ctx context.Context, host string) func(*searchConn) error {
	return func(l *searchConn) error {
		if err := a.bind(ctx, l, host); err != nil {
			return fmt.Errorf("the login of the action itself (binddn=%s): %w", a.name, err)
		}
		return nil
	}
}

func (a *serviceAccount) bind(ctx context.Context, l *searchConn, host string) error {
	switch {
	case a.mechanism == saslExternal:
		return l.ExternalBind()
	case a.mechanism == saslGSSAPI:
		return a.kerberos.Login(ctx, "ldap/"+host, func(g *krb5.SecContext) error { return l.GSSAPIBind(g, "", "") })
	case a.name == "":
		return nil
	}
	password, err := a.password()
	if err != nil {
		return err
	}
	if a.mechanism == saslDigestMD5 {
		return l.MD5Bind(host, a.name, password)
	}
	return l.Bind(a.name, password)
}

// Values of sasl=.
const (
	saslExternal  = "external"
	saslDigestMD5 = "digest-md5"
	saslGSSAPI    = "gssapi"
)

// parseServiceAccount reads who searches.
func parseServiceAccount(keys map[string]string, endpoints []endpoint, s *router.Scope) (*serviceAccount, error) {
	a := &serviceAccount{name: keys["binddn"]}
	if err := parseEnumOption(keys, "sasl", &a.mechanism, map[string]string{"": "", saslExternal: saslExternal, saslDigestMD5: saslDigestMD5, saslGSSAPI: saslGSSAPI}); err != nil {
		return nil, err
	}
	password, err := passwordSource(keys)
	switch {
	case err != nil:
		return nil, err
	case (a.mechanism == saslGSSAPI) != (keys["keytab"] != "") || a.mechanism == saslGSSAPI && (a.name == "" || password != nil):
		return nil, errors.New("sasl=gssapi needs binddn=, here a principal such as web@EXAMPLE.ORG, and keytab=, and no password; keytab= is for nothing else")
	case a.mechanism == saslGSSAPI:
		a.kerberos, err = krb5.New(a.name, keys["keytab"])
		return a, err
	case a.mechanism == saslExternal && password != nil:
		return nil, errors.New("sasl=external needs no password: leave bindpw= out")
	case a.mechanism == saslExternal && slices.ContainsFunc(endpoints, func(e endpoint) bool { return e.network == "tcp" && (e.tls == nil || e.tls.Certificates == nil) }):
		return nil, errors.New("sasl=external needs cert= and key= and TLS, or ldapi://: the server must see who connects")
	case a.mechanism == saslDigestMD5 && (a.name == "" || password == nil):
		return nil, errors.New("sasl=digest-md5 needs binddn=, here the name of a user, and bindpw= or bindpw_file=")
	case a.mechanism != saslExternal && (a.name == "") != (password == nil): // as uWSGI has it
		s.Notice("%s: binddn= and a password have an effect together only: the search is anonymous", s.Action)
		a.name = ""
	}
	a.password = password
	return a, nil
}

// passwordSource gives the account's password each time it is needed, or nil when there is none. The file is read
// again when it changes.
func passwordSource(keys map[string]string) (func() (string, error), error) {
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
