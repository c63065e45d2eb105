// Package subscription is how applications tell a router that they are there, as uWSGI's subscribe-to does it (its
// core/subscription.c): a datagram for each name of a host, again and again. It knows nothing of sockets.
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

// modifier is the modifier1 of these packets. Their modifier2 says whether somebody comes or goes.
const modifier = 224

// Server is an application that gets the requests for a host.
type Server struct {
	Host    string `json:"host"`    // in small letters, with a port where clients name one
	Address string `json:"address"` // it speaks the uwsgi protocol there
	Weight  int    `json:"weight"`  // of all requests for the host it gets its share by this; 1 or more

	Modifier1 uint8 `json:"modifier1,omitempty"`
	Modifier2 uint8 `json:"modifier2,omitempty"`
}

// Packet says that a server is there, or that it goes.
type Packet struct {
	Server
	Leaves bool
	Time   int64 // Unix seconds, of a packet with a signature; it grows from one to the next

	signed    []byte
	signature []byte
}

// ErrMalformed says that the bytes are no such packet.
var ErrMalformed = errors.New("subscription: malformed packet")

// Parse reads a packet.
func Parse(b []byte) (Packet, error) {
	if len(b) < uwsgi.HeaderSize {
		return Packet{}, ErrMalformed
	}
	head, body := uwsgi.ParseHeader([uwsgi.HeaderSize]byte(b)), b[uwsgi.HeaderSize:]
	if head.Modifier1 != modifier || head.Modifier2 > 1 || head.Size != len(body) {
		return Packet{}, ErrMalformed
	}
	p := Packet{Leaves: head.Modifier2 == 1, signed: body}
	var mistake error
	number := func(value string, bits int) int64 {
		n, err := strconv.ParseUint(value, 10, bits)
		if err != nil {
			mistake = ErrMalformed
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
		case "sign": // the last one
			p.signature = []byte(value)
			p.signed = body[:max(0, len(body)-len("sign")-len(value)-4)]
		}
	})
	p.Weight = max(p.Weight, 1)
	if err != nil || mistake != nil || p.Host == "" || p.Address == "" || len(p.Host) > 255 || len(p.Address) > 255 {
		return Packet{}, ErrMalformed
	}
	return p, nil
}

// Append appends the packet to dst, with a signature where there is a key.
func (p Packet) Append(dst []byte, key *Key) ([]byte, error) {
	leaves := uint8(0)
	if p.Leaves {
		leaves = 1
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
		return uwsgi.AppendPacket(nil, modifier, leaves, func(yield func(string, string) bool) {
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

// digests are the names that uWSGI, or OpenSSL, gives to hash functions.
var digests = map[string]crypto.Hash{"SHA1": crypto.SHA1, "SHA256": crypto.SHA256, "SHA384": crypto.SHA384, "SHA512": crypto.SHA512}

// cutDigest reads DIGEST:PATH.
func cutDigest(text string) (crypto.Hash, string, error) {
	name, path, _ := strings.Cut(text, ":")
	hash, ok := digests[strings.ToUpper(name)]
	if !ok || path == "" {
		return 0, "", fmt.Errorf("%q is not DIGEST:PATH, with SHA1, SHA256, SHA384 or SHA512", text)
	}
	return hash, path, nil
}

func digest(hash crypto.Hash, text []byte) []byte {
	h := hash.New()
	h.Write(text)
	return h.Sum(nil)
}

// Key signs packets.
type Key struct {
	hash    crypto.Hash
	private *rsa.PrivateKey
}

// ReadKey reads DIGEST:FILE, where the file has a private RSA key as PEM.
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
		return nil, fmt.Errorf("%s has no key as PEM", path)
	}
	if key, err := x509.ParsePKCS1PrivateKey(block.Bytes); err == nil {
		return &Key{hash, key}, nil
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if private, ok := key.(*rsa.PrivateKey); ok {
		return &Key{hash, private}, nil
	}
	return nil, fmt.Errorf("%s has no RSA key without a passphrase: %w", path, err)
}

func (k *Key) sign(text []byte) ([]byte, error) {
	return rsa.SignPKCS1v15(nil, k.private, k.hash, digest(k.hash, text))
}

// Keys is a directory with the public keys of those who may announce themselves: HOST.pem, with _ for all but letters, digits,
// and . - _.
type Keys struct {
	hash crypto.Hash
	dir  string
}

// ParseKeys reads DIGEST:DIRECTORY.
func ParseKeys(text string) (*Keys, error) {
	hash, dir, err := cutDigest(text)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(dir); err != nil {
		return nil, err
	} else if !info.IsDir() {
		return nil, fmt.Errorf("%s is no directory", dir)
	}
	return &Keys{hash, dir}, nil
}

// check says whether whoever has the key of the host has signed the packet.
func (k *Keys) check(p Packet) error {
	if len(p.signature) == 0 {
		return errors.New("it has no signature")
	}
	b, err := os.ReadFile(k.dir + "/" + fileName(p.Host) + ".pem")
	if err != nil {
		return err
	}
	block, _ := pem.Decode(b)
	if block == nil {
		return fmt.Errorf("%s.pem has no key", fileName(p.Host))
	}
	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	public, ok := key.(*rsa.PublicKey)
	if !ok {
		return fmt.Errorf("%s.pem has no public RSA key: %w", fileName(p.Host), err)
	}
	return rsa.VerifyPKCS1v15(public, k.hash, digest(k.hash, p.signed), p.signature)
}

func fileName(host string) string {
	return strings.Map(func(c rune) rune {
		if c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || strings.ContainsRune(".-_", c) {
			return c
		}
		return '_'
	}, host)
}
