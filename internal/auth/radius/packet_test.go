package radius

import (
	"bytes"
	"crypto/hmac"
	"crypto/md5"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2865"
	"layeh.com/radius/rfc2869"
	"layeh.com/radius/rfc3162"

	"github.com/cohortd/cohort/internal/auth"
)

const secret = "testing-secret-of-24-byte"

var localAddr = &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}

// rawAttribute encodes an attribute in wire format.
func rawAttribute(t codec.Type, value string) []byte {
	return append([]byte{byte(t), byte(len(value) + 2)}, value...)
}

// respond builds the response that a server with the given shared secret would send to request.
func respond(request []byte, code codec.Code, signed bool, secret string, attributes ...[]byte) []byte {
	b := slices.Concat([]byte{byte(code), request[1], 0, 0}, request[authenticatorOffset:headerLen])
	if signed {
		b = append(b, rawAttribute(rfc2869.MessageAuthenticator_Type, string(make([]byte, md5.Size)))...)
	}
	b = append(b, slices.Concat(attributes...)...)
	binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
	if signed {
		mac := hmac.New(md5.New, []byte(secret))
		mac.Write(b)
		copy(b[signatureOffset:], mac.Sum(nil))
	}
	return rehash(b, request, secret)
}

// signedTwice builds a response with two Message-Authenticators, of which the second is valid.
func signedTwice(request []byte) []byte {
	zeros := rawAttribute(rfc2869.MessageAuthenticator_Type, string(make([]byte, md5.Size)))
	b := respond(request, codec.CodeAccessAccept, false, secret, zeros, zeros)
	copy(b[authenticatorOffset:], request[authenticatorOffset:headerLen])
	mac := hmac.New(md5.New, []byte(secret))
	mac.Write(b)
	copy(b[len(b)-md5.Size:], mac.Sum(nil))
	return rehash(b, request, secret)
}

// rehash recomputes the Response Authenticator of b in place.
func rehash(b, request []byte, secret string) []byte {
	sum := md5.Sum(slices.Concat(b[:authenticatorOffset], request[authenticatorOffset:headerLen], b[headerLen:], []byte(secret)))
	copy(b[authenticatorOffset:], sum[:])
	return b
}

func testBackend(t testing.TB, args string) *Backend {
	t.Helper()
	b, _, err := newBackend(args)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func testRequest(t testing.TB, b *Backend) *request {
	t.Helper()
	q, err := b.newAccessRequest(auth.Credentials{User: "alice", Password: "wonderland", Remote: "192.0.2.1"}, 7, []byte(secret), localAddr)
	if err != nil {
		t.Fatal(err)
	}
	return q
}

// An Access-Request has the expected attributes, and a valid Message-Authenticator as the first one.
func TestAccessRequestEncoding(t *testing.T) {
	b := testBackend(t, "realm=R,server=127.0.0.1:1812,secret="+secret+",nas_port=9,nas_id=me,called=front")
	q := testRequest(t, b)
	if got := codec.Type(q.wire[headerLen]); got != rfc2869.MessageAuthenticator_Type {
		t.Errorf("the first attribute is %d, want Message-Authenticator", got)
	}

	zeroed := slices.Clone(q.wire)
	copy(zeroed[signatureOffset:], make([]byte, md5.Size))
	mac := hmac.New(md5.New, []byte(secret))
	mac.Write(zeroed)
	if !hmac.Equal(mac.Sum(nil), q.wire[signatureOffset:signatureOffset+md5.Size]) {
		t.Error("the Message-Authenticator is wrong")
	}

	attributes, err := codec.ParseAttributes(q.wire[headerLen:])
	if err != nil {
		t.Fatal(err)
	}

	for typ, want := range map[codec.Type]string{
		rfc2865.UserName_Type: "alice", rfc2865.NASPort_Type: "\x00\x00\x00\x09", rfc2865.NASIPAddress_Type: "\x7f\x00\x00\x01",
		rfc2865.NASIdentifier_Type: "me", rfc2865.CalledStationID_Type: "front", rfc2865.CallingStationID_Type: "192.0.2.1",
	} {
		if got := string(attributes.Get(typ)); got != want {
			t.Errorf("attribute %d is %q, want %q", typ, got, want)
		}
	}

	hidden := attributes.Get(rfc2865.UserPassword_Type)
	if password, err := codec.UserPassword(hidden, []byte(secret), q.wire[authenticatorOffset:headerLen]); err != nil || string(password) != "wonderland" {
		t.Errorf("the password reads %q, %v", password, err)
	}

	six, err := newStatusRequest(1, []byte(secret), &net.UDPAddr{IP: net.IPv6loopback})
	if err != nil {
		t.Fatal(err)
	}
	if attributes, err := codec.ParseAttributes(six.wire[headerLen:]); err != nil || string(attributes.Get(rfc3162.NASIPv6Address_Type)) != string(net.IPv6loopback) {
		t.Errorf("from an IPv6 address: %v, %v", attributes, err)
	}
	if again := testRequest(t, b); bytes.Equal(again.wire[authenticatorOffset:headerLen], q.wire[authenticatorOffset:headerLen]) {
		t.Error("two requests have the same Request Authenticator")
	}
}

func TestVerifyResponse(t *testing.T) {
	q := testRequest(t, testBackend(t, "realm=R,server=127.0.0.1:1812,secret="+secret))
	group := rawAttribute(rfc2865.Class_Type, "staff")
	signature := rawAttribute(rfc2869.MessageAuthenticator_Type, strings.Repeat("\x01", md5.Size))
	answer := func(signed bool) []byte { return respond(q.wire, codec.CodeAccessAccept, signed, secret, group) }

	for name, tt := range map[string]struct {
		packet                     []byte
		wantRequired, wantOptional error // with and without needSigned
	}{
		"signed":                       {answer(true), nil, nil},
		"unsigned":                     {answer(false), errUnsigned, nil},
		"trailing padding":             {append(answer(true), 0, 1, 2), nil, nil},
		"nothing":                      {nil, errTruncated, errTruncated},
		"truncated":                    {answer(true)[:30], errTruncated, errTruncated},
		"length shorter than header":   {rehash(append([]byte{2, 7, 0, 19}, make([]byte, 16)...), q.wire, secret), errTruncated, errTruncated},
		"length over maximum":          {append([]byte{2, 7, 255, 255}, make([]byte, 70000)...), errTruncated, errTruncated},
		"another identifier":           {rehash(func() []byte { b := answer(true); b[1]++; return b }(), q.wire, secret), errUnknownID, errUnknownID},
		"another secret":               {respond(q.wire, codec.CodeAccessAccept, true, "other"), errResponseAuthenticator, errResponseAuthenticator},
		"code changed":                 {func() []byte { b := answer(true); b[0] = 3; return b }(), errResponseAuthenticator, errResponseAuthenticator},
		"code changed and hashed":      {rehash(func() []byte { b := answer(true); b[0] = 3; return b }(), q.wire, secret), errMessageAuthenticator, errMessageAuthenticator},
		"signature changed":            {respond(q.wire, codec.CodeAccessAccept, false, secret, signature), errMessageAuthenticator, errMessageAuthenticator},
		"two signatures":               {signedTwice(q.wire), errMessageAuthenticator, errMessageAuthenticator},
		"short signature":              {respond(q.wire, codec.CodeAccessAccept, false, secret, rawAttribute(rfc2869.MessageAuthenticator_Type, "x")), errMessageAuthenticator, errMessageAuthenticator},
		"attribute of no length":       {respond(q.wire, codec.CodeAccessAccept, true, secret, []byte{25, 0}), errMalformed, errMalformed},
		"attribute past end of packet": {respond(q.wire, codec.CodeAccessAccept, true, secret, []byte{25, 9, 1}), errMalformed, errMalformed},
		"challenge":                    {respond(q.wire, 11, true, secret), nil, nil}, // Access-Challenge
		"accounting":                   {respond(q.wire, codec.CodeAccountingResponse, true, secret), errUnexpectedCode, errUnexpectedCode},
	} {
		for _, c := range []struct {
			wantRequired bool
			want         error
		}{{true, tt.wantRequired}, {false, tt.wantOptional}} {
			if _, err := q.verifyResponse(tt.packet, c.wantRequired); !errors.Is(err, c.want) {
				t.Errorf("%s, signature needed %v: verifyResponse = %v, want %v", name, c.wantRequired, err, c.want)
			}
		}
	}

	if a, err := q.verifyResponse(answer(true), true); err != nil || !a.signed || a.Code != codec.CodeAccessAccept || !slices.Equal(a.values(rfc2865.Class_Type), []string{"staff"}) {
		t.Errorf("verifyResponse = %+v, %v", a, err)
	}
}

// Flipping any single bit of a signed response makes it invalid.
func TestAnyFlippedBitInvalidatesResponse(t *testing.T) {
	q := testRequest(t, testBackend(t, "realm=R,server=127.0.0.1:1812,secret="+secret))
	good := respond(q.wire, codec.CodeAccessReject, true, secret, rawAttribute(rfc2865.Class_Type, "staff"))
	for bit := range len(good) * 8 {
		bad := slices.Clone(good)
		bad[bit/8] ^= 1 << (bit % 8)
		if _, err := q.verifyResponse(bad, true); err == nil {
			t.Errorf("response with bit %d of byte %d flipped was accepted", bit%8, bit/8)
		}
	}
}

func TestProtocolRejectsUnsupportedCredentials(t *testing.T) {
	long := func(n int) string { return strings.Repeat("x", n) }
	for _, tt := range []struct {
		proto, user, password string
		fit                   bool
	}{
		{"pap", "alice", "x", true},
		{"pap", "alice", "", false},
		{"pap", "", "x", false},
		{"pap", long(253), long(128), true},
		{"pap", long(254), "x", false},
		{"pap", "alice", long(129), false},
		{"pap", "alice", "\xff", true},
		{"pap", "alice\x00", "x", false},
		{"pap", "alice", "x\n", false},
		{"chap", "alice", long(129), true},
		{"mschapv2", "alice", long(257), false},
		{"mschapv2", "alice", "\xff", false},
		{"mschapv2", "alic\xff", "x", false},
	} {
		if reason := protocols[tt.proto].rejectReason(tt.user, tt.password); (reason == "") != tt.fit {
			t.Errorf("%s of %.20q, %.20q has reject reason %q, want accepted: %v", tt.proto, tt.user, tt.password, reason, tt.fit)
		}
	}
}

// Group names that are empty, are not UTF-8, or contain a comma or control character are dropped.
func TestAcceptResultFiltersGroups(t *testing.T) {
	b := testBackend(t, "realm=R,server=127.0.0.1:1812,secret="+secret+",groups=class|filter-id")
	q := testRequest(t, b)
	a, err := q.verifyResponse(respond(q.wire, codec.CodeAccessAccept, true, secret,
		rawAttribute(rfc2865.FilterID_Type, "admins"), rawAttribute(rfc2865.Class_Type, "staff"), rawAttribute(rfc2865.Class_Type, "a,admins"),
		rawAttribute(rfc2865.Class_Type, "x\r\ny"), rawAttribute(rfc2865.Class_Type, "\xff\xfe"), rawAttribute(rfc2865.Class_Type, ""),
		rawAttribute(rfc2865.UserName_Type, "Alice"), rawAttribute(rfc2865.SessionTimeout_Type, "\x00\x00\x00\x0a")), true)
	if err != nil {
		t.Fatal(err)
	}

	r := b.acceptResult("alice", a)
	if r.Outcome != auth.Accept || r.User != "Alice" || !slices.Equal(r.Groups, []string{"staff", "admins"}) {
		t.Errorf("accepted = %+v", r)
	}
	if left := time.Until(r.Until); left <= 9*time.Second || left > 10*time.Second {
		t.Errorf("result expires in %v, want 10s", left)
	}
}

// No response may cause a panic, and an unsigned response must never be accepted.
func FuzzResponse(f *testing.F) {
	b, _, err := newBackend("realm=R,server=127.0.0.1:1812,proto=mschapv2,groups=class|filter-id,secret=" + secret)
	if err != nil {
		f.Fatal(err)
	}

	q := testRequest(f, b)
	f.Add(byte(2), true, true, rawAttribute(rfc2865.Class_Type, "staff"))
	f.Add(byte(2), true, false, rawAttribute(rfc2865.VendorSpecific_Type, "\x00\x00\x01\x37\x1a\x2d\x01S=0123456789012345678901234567890123456789"))
	f.Add(byte(11), true, true, rawAttribute(rfc2865.State_Type, ""))
	f.Add(byte(3), true, true, []byte{25, 1, 0})
	f.Add(byte(2), false, false, q.wire)

	f.Fuzz(func(t *testing.T, code byte, made, signed bool, data []byte) {
		packet := data
		if made {
			packet = respond(q.wire, codec.Code(code), signed, secret, data)
		}
		a, err := q.verifyResponse(packet, true)
		if err != nil {
			return
		}

		if !made || !signed {
			t.Fatalf("unsigned response %x was accepted", packet)
		}
		if a.Code == codec.CodeAccessAccept && q.verifyServer(a.Packet) == nil {
			t.Fatalf("response %x passed MS-CHAPv2 server authentication", packet)
		}

		for _, group := range b.acceptResult("alice", a).Groups {
			if !isValidName(group) || strings.Contains(group, ",") {
				t.Fatalf("a group is %q", group)
			}
		}
	})
}

// Packets are extracted from a stream unchanged, and an invalid Length stops the reader.
func FuzzReadStreamPacket(f *testing.F) {
	f.Add([]byte{2, 0, 0, 20})
	f.Add(slices.Concat([]byte{2, 0, 0, 20}, make([]byte, 16), []byte{3, 1, 0, 21}, make([]byte, 17)))
	f.Add([]byte{2, 0, 0, 19, 0})

	f.Fuzz(func(t *testing.T, stream []byte) {
		r := bytes.NewReader(stream)
		buf := make([]byte, maxPacketLen)
		for {
			start := len(stream) - r.Len()
			packet, err := readStreamPacket(r, buf)
			if err != nil {
				return
			}
			if len(packet) < headerLen || !bytes.Equal(packet, stream[start:start+len(packet)]) {
				t.Fatalf("at %d of %x is %x", start, stream, packet)
			}
		}
	})
}
