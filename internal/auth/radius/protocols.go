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

// authProtocol describes how a password is conveyed in an Access-Request: PAP, CHAP or MS-CHAPv2.
type authProtocol struct {
	maxPasswordBytes int  // longest password that the protocol supports
	utf8             bool // credentials must be valid UTF-8
	// addCredentials adds the password attributes to p. If the protocol authenticates the server too, it returns a
	// function that verifies the Access-Accept.
	addCredentials func(p *codec.Packet, user, password string) (verifyServer func(a *codec.Packet) error, err error)
}

var protocols = map[string]authProtocol{
	"pap":      {maxPasswordBytes: 128, addCredentials: addPAP},
	"chap":     {maxPasswordBytes: 1024, addCredentials: addCHAP},
	"mschapv2": {maxPasswordBytes: 256, utf8: true, addCredentials: addMSCHAPv2},
}

// rejectReason returns why the protocol cannot carry these credentials, or "" if it can.
func (p authProtocol) rejectReason(user, password string) string {
	switch {
	case user == "" || password == "":
		return "user name or password is empty"
	case len(user) > 253:
		return "user name is longer than 253 bytes"
	case len(password) > p.maxPasswordBytes:
		return "password is too long for the configured RADIUS protocol"
	case strings.ContainsFunc(user+password, func(c rune) bool { return c < ' ' || c == 0x7f }):
		return "user name or password contains a control character"
	case p.utf8 && !(utf8.ValidString(user) && utf8.ValidString(password)):
		return "user name or password is invalid UTF-8"
	}
	return ""
}

// addPAP adds a User-Password attribute, hidden with the shared secret (RFC 2865, section 5.2).
func addPAP(p *codec.Packet, _, password string) (func(*codec.Packet) error, error) {
	padded := make([]byte, (len(password)+15)/16*16) // the library reads 16 bytes even from a shorter password
	copy(padded, password)
	hidden, err := codec.NewUserPassword(padded, p.Secret, p.Authenticator[:])
	if err != nil {
		return nil, err
	}
	return nil, addAttribute(p, rfc2865.UserPassword_Type, hidden)
}

// addCHAP adds a random CHAP-Challenge and the matching CHAP-Password (RFC 2865, sections 5.3 and 5.40). The server
// must store the password in plaintext.
func addCHAP(p *codec.Packet, _, password string) (func(*codec.Packet) error, error) {
	random := make([]byte, 17)
	rand.Read(random) // never returns an error
	id, challenge := random[:1:1], random[1:]
	h := md5.New()
	h.Write(id)
	h.Write([]byte(password))
	h.Write(challenge)
	return nil, errors.Join(
		addAttribute(p, rfc2865.CHAPPassword_Type, h.Sum(id)),
		addAttribute(p, rfc2865.CHAPChallenge_Type, challenge))
}

var errServerNotAuthenticated = errors.New("RADIUS server sent Access-Accept without a valid MS-CHAP2-Success attribute")

// addMSCHAPv2 adds MS-CHAPv2 credentials (RFC 2759), encoded as in RFC 2548, section 2.3. The returned function
// verifies that the server also knows the password.
func addMSCHAPv2(p *codec.Packet, user, password string) (func(*codec.Packet) error, error) {
	random := make([]byte, 33)
	rand.Read(random) // never returns an error
	id := random[0]
	challenge := random[1:17]
	peer := random[17:]
	if _, bare, ok := strings.Cut(user, `\`); ok {
		user = bare // the challenge hash uses the user name without its domain (RFC 2759, section 4)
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
