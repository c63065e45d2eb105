// Package subscription implements uWSGI's subscription protocol (subscribe-to; core/subscription.c). An application
// registers with a router by periodically sending one datagram for each host name that it serves. The package does not
// manage sockets.
package subscription

import (
	"crypto"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

// modifier is the modifier1 of subscription packets. Their modifier2 is 0 to subscribe and 1 to unsubscribe.
const modifier = 224

// Server is an application that has subscribed to the requests for a host.
type Server struct {
	Host    string `json:"host"`    // lowercase; may include a port
	Address string `json:"address"` // address at which it serves the uwsgi protocol
	Weight  int    `json:"weight"`  // relative share of the host's requests; at least 1

	Modifier1 uint8 `json:"modifier1,omitempty"`
	Modifier2 uint8 `json:"modifier2,omitempty"`
}

// Packet is a subscribe or unsubscribe message.
type Packet struct {
	Server
	Unsubscribe bool
	Time        int64 // timestamp of a signed packet in Unix seconds; must increase with each packet

	signed    []byte
	signature []byte
}

// ErrMalformed is returned for data that is not a valid subscription packet.
var ErrMalformed = errors.New("subscription: malformed packet")

// Parse decodes a packet. It does not verify the signature.
func Parse(b []byte) (Packet, error) {
	if len(b) < uwsgi.HeaderSize {
		return Packet{}, ErrMalformed
	}

	header := uwsgi.ParseHeader([uwsgi.HeaderSize]byte(b))
	body := b[uwsgi.HeaderSize:]
	if header.Modifier1 != modifier || header.Modifier2 > 1 || header.Size != len(body) {
		return Packet{}, ErrMalformed
	}

	p := Packet{Unsubscribe: header.Modifier2 == 1, signed: body}
	var numberErr error
	number := func(value string, bits int) int64 {
		n, err := strconv.ParseUint(value, 10, bits)
		if err != nil {
			numberErr = ErrMalformed
		}
		return int64(n)
	}

	err := uwsgi.ParseVars(body, func(name, value string) {
		switch name {
		case "key":
			p.Host = strings.ToLower(value)
		case "address":
			p.Address = value
		case "weight":
			p.Weight = int(number(value, 31))
		case "modifier1":
			p.Modifier1 = uint8(number(value, 8))
		case "modifier2":
			p.Modifier2 = uint8(number(value, 8))
		case "unix":
			p.Time = number(value, 63)
		case "sign": // must be the last variable
			p.signature = []byte(value)
			p.signed = body[:max(0, len(body)-len("sign")-len(value)-4)]
		}
	})

	p.Weight = max(p.Weight, 1)
	if err != nil || numberErr != nil || p.Host == "" || p.Address == "" || len(p.Host) > 255 || len(p.Address) > 255 {
		return Packet{}, ErrMalformed
	}
	return p, nil
}

// Append appends the encoded packet to dst. The packet is signed unless key is nil.
func (p Packet) Append(dst []byte, key *Key) ([]byte, error) {
	unsubscribe := uint8(0)
	if p.Unsubscribe {
		unsubscribe = 1
	}

	vars := [][2]string{
		{"key", p.Host},
		{"address", p.Address},
		{"modifier1", strconv.Itoa(int(p.Modifier1))},
		{"modifier2", strconv.Itoa(int(p.Modifier2))},
		{"cores", "1"},
		{"load", "0"},
		{"weight", strconv.Itoa(max(p.Weight, 1))},
	}

	pack := func() ([]byte, error) {
		return uwsgi.AppendPacket(nil, modifier, unsubscribe, func(yield func(string, string) bool) {
			for _, v := range vars {
				if !yield(v[0], v[1]) {
					return
				}
			}
		})
	}

	if key != nil {
		vars = append(vars, [2]string{"unix", strconv.FormatInt(p.Time, 10)})
		b, err := pack()
		if err != nil {
			return nil, err
		}
		signature, err := key.sign(b[uwsgi.HeaderSize:])
		if err != nil {
			return nil, err
		}
		vars = append(vars, [2]string{"sign", string(signature)})
	}

	b, err := pack()
	return append(dst, b...), err
}

// digests maps the OpenSSL digest names that uWSGI accepts to hash functions.
var digests = map[string]crypto.Hash{"SHA1": crypto.SHA1, "SHA256": crypto.SHA256, "SHA384": crypto.SHA384, "SHA512": crypto.SHA512}

// cutDigest parses DIGEST:PATH.
func cutDigest(text string) (crypto.Hash, string, error) {
	name, path, _ := strings.Cut(text, ":")
	hash, ok := digests[strings.ToUpper(name)]
	if !ok || path == "" {
		return 0, "", fmt.Errorf("invalid value %q: expected DIGEST:PATH, where DIGEST is SHA1, SHA256, SHA384 or SHA512", text)
	}
	return hash, path, nil
}

func digest(hash crypto.Hash, text []byte) []byte {
	h := hash.New()
	h.Write(text)
	return h.Sum(nil)
}

// Key is an RSA private key and a digest for signing packets.
type Key struct {
	hash    crypto.Hash
	private *rsa.PrivateKey
}

// ReadKey loads a signing key given as DIGEST:FILE. The file must contain an unencrypted RSA private key in PEM format.
func ReadKey(text string) (*Key, error) {
	hash, path, err := cutDigest(text)
	if err != nil {
		return nil, err
	}

	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fmt.Errorf("%s contains no PEM-encoded key", path)
	}

	if key, err := x509.ParsePKCS1PrivateKey(block.Bytes); err == nil {
		return &Key{hash, key}, nil
	}

	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if private, ok := key.(*rsa.PrivateKey); ok {
		return &Key{hash, private}, nil
	}
	return nil, fmt.Errorf("%s contains no unencrypted RSA private key: %w", path, err)
}

func (k *Key) sign(text []byte) ([]byte, error) {
	return rsa.SignPKCS1v15(nil, k.private, k.hash, digest(k.hash, text))
}

// Keys is a directory of public keys for verifying packets. The key for a host is in HOST.pem, where every character of
// the host other than a letter, a digit, ".", "-" or "_" is replaced by "_".
type Keys struct {
	hash crypto.Hash
	dir  string
}

// ParseKeys parses DIGEST:DIRECTORY and checks that the directory exists.
func ParseKeys(text string) (*Keys, error) {
	hash, dir, err := cutDigest(text)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(dir); err != nil {
		return nil, err
	} else if !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", dir)
	}
	return &Keys{hash, dir}, nil
}

// verify checks the packet's signature against the public key of its host.
func (k *Keys) verify(p Packet) error {
	if len(p.signature) == 0 {
		return errors.New("packet has no signature")
	}

	b, err := os.ReadFile(k.dir + "/" + fileName(p.Host) + ".pem")
	if err != nil {
		return err
	}

	block, _ := pem.Decode(b)
	if block == nil {
		return fmt.Errorf("%s.pem contains no PEM-encoded key", fileName(p.Host))
	}

	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	public, ok := key.(*rsa.PublicKey)
	if !ok {
		return fmt.Errorf("%s.pem contains no RSA public key: %w", fileName(p.Host), err)
	}
	return rsa.VerifyPKCS1v15(public, k.hash, digest(k.hash, p.signed), p.signature)
}

func fileName(host string) string {
	return strings.Map(func(c rune) rune {
		if (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || strings.ContainsRune(".-_", c) {
			return c
		}
		return '_'
	}, host)
}
