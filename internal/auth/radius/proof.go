package radius

import (
	"crypto/md5"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"strings"
	"unicode/utf8"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2759"
	"layeh.com/radius/rfc2865"
	"layeh.com/radius/vendors/microsoft"
)

// authProtocol is how a request proves that the user knows the password.
type authProtocol struct {
	maxPasswordBytes int  // bytes of a password that it can carry
	utf8             bool // it carries no password that is not valid UTF-8
	// addCredentials puts the proof into p. What it returns, if anything, checks the server's own.
	addCredentials func(p *codec.Packet, user, password string) (verifyServer func(a *codec.Packet) error, err error)
}

var protocols = map[string]authProtocol{
	"pap":      {maxPasswordBytes: 128, addCredentials: addPAP},
	"chap":     {maxPasswordBytes: 1024, addCredentials: addCHAP},
	"mschapv2": {maxPasswordBytes: 256, utf8: true, addCredentials: addMSCHAPv2},
}

// rejectReason says why a login is refused before anything is sent; "" if it is not.
func (o authProtocol) rejectReason(user, password string) string {
	switch {
	case user == "" || password == "":
		return "the user or the password is empty"
	case len(user) > 253:
		return "the user has more than 253 bytes"
	case len(password) > o.maxPasswordBytes:
		return "the password is longer than the protocol can carry"
	case strings.ContainsFunc(user+password, func(c rune) bool { return c < ' ' || c == 0x7f }):
		return "the user or the password has a control byte in it"
	case o.utf8 && !(utf8.ValidString(user) && utf8.ValidString(password)):
		return "the user or the password is not UTF-8"
	}
	return ""
}

// addPAP hides the password under the secret: RFC 2865, 5.2.
func addPAP(p *codec.Packet, _, password string) (func(*codec.Packet) error, error) {
	padded := make([]byte, (len(password)+15)/16*16) // the library reads 16 bytes of it, whatever its length
	copy(padded, password)
	hidden, err := codec.NewUserPassword(padded, p.Secret, p.Authenticator[:])
	if err != nil {
		return nil, err
	}
	return nil, addAttribute(p, rfc2865.UserPassword_Type, hidden)
}

// addCHAP answers a challenge of our own: RFC 2865, 5.3 and 5.40. The server must have the password in clear text.
func addCHAP(p *codec.Packet, _, password string) (func(*codec.Packet) error, error) {
	random := make([]byte, 17)
	rand.Read(random) // it never fails
	id, challenge := random[:1:1], random[1:]
	h := md5.New()
	h.Write(id)
	h.Write([]byte(password))
	h.Write(challenge)
	return nil, errors.Join(
		addAttribute(p, rfc2865.CHAPPassword_Type, h.Sum(id)),
		addAttribute(p, rfc2865.CHAPChallenge_Type, challenge))
}

var errServerNotAuthenticated = errors.New("the server accepts, and does not prove that it knows the password")

// addMSCHAPv2 is RFC 2759 in the attributes of RFC 2548, 2.3. The server proves that it knows the password, too.
func addMSCHAPv2(p *codec.Packet, user, password string) (func(*codec.Packet) error, error) {
	random := make([]byte, 33)
	rand.Read(random) // it never fails
	id, challenge, peer := random[0], random[1:17], random[17:]
	if _, bare, ok := strings.Cut(user, `\`); ok {
		user = bare // the digests are of the name without its domain: RFC 2759, 4
	}
	nt, err := rfc2759.GenerateNTResponse(challenge, peer, []byte(user), []byte(password))
	if err != nil {
		return nil, err
	}
	want, err := rfc2759.GenerateAuthenticatorResponse(challenge, peer, nt, []byte(user), []byte(password))
	if err != nil {
		return nil, err
	}
	response := make([]byte, 50) // identifier, flags, peer challenge, 8 zeros, NT response
	response[0] = id
	copy(response[2:], peer)
	copy(response[26:], nt)
	verifyServer := func(a *codec.Packet) error {
		success, err := microsoft.MSCHAP2Success_Lookup(a)
		if err != nil || subtle.ConstantTimeCompare(success, append([]byte{id}, want...)) != 1 {
			return errServerNotAuthenticated
		}
		return nil
	}
	return verifyServer, errors.Join(microsoft.MSCHAPChallenge_Add(p, challenge), microsoft.MSCHAP2Response_Add(p, response))
}
