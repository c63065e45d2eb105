package auth

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/router"
)

// Bounds of what a client may present, in bytes.
const (
	maxHeaderBytes   = 64 << 10
	maxUserBytes     = 253 // of RADIUS (RFC 2865, 5)
	maxPasswordBytes = 1024
)

// authorizationHeader is the one header of that name, or "". Of two, what is behind us might take the other.
func authorizationHeader(r *router.Request) (string, error) {
	if n := len(r.HTTP.Header["Authorization"]); n > 1 {
		return "", fmt.Errorf("there are %d Authorization headers", n)
	}
	header, _ := r.Var("HTTP_AUTHORIZATION")
	if len(header) > maxHeaderBytes {
		return "", errors.New("the Authorization header is too long")
	}
	return header, nil
}

// hasScheme says whether the credentials or the challenge are of the scheme, which has no case (RFC 9110, 11.1).
func hasScheme(header, scheme string) bool {
	word, _, _ := strings.Cut(header, " ")
	return strings.EqualFold(word, scheme)
}

// parseAuthorization reads an Authorization header of the scheme. It is the one place where that is done, and refuses
// whatever two back ends might read in two ways.
func parseAuthorization(header, scheme string) (c Credentials, ok bool) {
	word, rest, ok := strings.Cut(header, " ")
	if !ok || len(header) > maxHeaderBytes || !strings.EqualFold(word, scheme) {
		return c, false
	}
	token, ok := decodeBase64(strings.Trim(rest, " \t"))
	if !ok {
		return c, false
	}
	if !strings.EqualFold(scheme, "Basic") {
		c.Token = token
		return c, len(token) > 0
	}
	c.User, c.Password, ok = strings.Cut(string(token), ":")
	if !ok || c.Check() != nil {
		return Credentials{}, false
	}
	return c, true
}

// Check says why no back end is asked about such a user and password.
func (c Credentials) Check() error {
	switch {
	case c.User == "":
		return errors.New("the user is empty")
	case c.Password == "": // some directories take it for a login without a password, which succeeds
		return errors.New("the password is empty")
	case len(c.User) > maxUserBytes:
		return fmt.Errorf("the user has more than %d bytes", maxUserBytes)
	case len(c.Password) > maxPasswordBytes:
		return fmt.Errorf("the password has more than %d bytes", maxPasswordBytes)
	case hasControl(c.User + c.Password):
		return errors.New("the user or the password has a control byte in it")
	}
	return nil
}

// decodeBase64 takes the padding as left out where it is: clients do so, and uWSGI accepts it.
func decodeBase64(text string) ([]byte, bool) {
	token, err := base64.RawStdEncoding.Strict().DecodeString(strings.TrimRight(text, "="))
	return token, err == nil && text != ""
}

// hasControl says whether text has bytes in it that end a line or a C string. It looks at bytes: text need not
// be UTF-8.
func hasControl(text string) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] == 0x7f {
			return true
		}
	}
	return false
}
