package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// TLS is how an address is encrypted: TLS 1.2 or later, with HTTP/2 for clients that offer it.
type TLS struct {
	Cert, Key string // files of PEM; behind the certificate may stand those that lead to its authority
	Ciphers   string // of TLS 1.2, in OpenSSL's words; empty: all that are safe
	ClientCA  string // file of authorities whose certificates clients may show, "!FILE": must show; empty: nobody is asked
}

// ciphers are those of TLS 1.2 that HTTP/2 takes, by OpenSSL's names. TLS 1.3 chooses its own.
var ciphers = map[string]uint16{
	"ECDHE-ECDSA-AES128-GCM-SHA256": tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	"ECDHE-RSA-AES128-GCM-SHA256":   tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	"ECDHE-ECDSA-AES256-GCM-SHA384": tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	"ECDHE-RSA-AES256-GCM-SHA384":   tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	"ECDHE-ECDSA-CHACHA20-POLY1305": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"ECDHE-RSA-CHACHA20-POLY1305":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

var (
	cipherGroups = strings.Fields("ALL DEFAULT HIGH SECURE ECDHE EECDH kEECDH kECDHE AESGCM ECDHE+AESGCM EECDH+AESGCM @STRENGTH")
	cipherNever  = strings.Fields("aNULL eNULL NULL EXP EXPORT LOW MEDIUM DES 3DES RC2 RC4 MD5 SHA SHA1 IDEA SEED CAMELLIA ARIA PSK SRP DSS aDSS ADH AECDH DH EDH DHE kDH kDHE kEDH RSA kRSA SSLv2 SSLv3")
)

// suites reads a list of ciphers. Groups of them stand for all that are safe; what is never used may be left out.
func suites(list string) ([]uint16, error) {
	var ids []uint16
	for _, word := range strings.FieldsFunc(list, func(c rune) bool { return c == ':' || c == ' ' }) {
		out, less := strings.CutPrefix(word, "!")
		switch id, known := ciphers[word]; {
		case known:
			ids = append(ids, id)
		case slices.Contains(cipherGroups, word), less && slices.Contains(cipherNever, out):
		default:
			return nil, fmt.Errorf("ciphers: %q is none that is safe: name HIGH, or some of %s", word, strings.Join(sortedNames(ciphers), " "))
		}
	}
	return ids, nil // none is all
}

func sortedNames[V any](m map[string]V) []string {
	names := make([]string, 0, len(m))
	for name := range m {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// errDated is of a certificate that clients refuse today. Who starts with one serves it all the same: a node has more to do than that.
var errDated = errors.New("clients refuse it")

// undated is err without that: whoever checks the ini has told of it.
func undated(err error) error {
	if errors.Is(err, errDated) {
		return nil
	}
	return err
}

// dated says whether a certificate is one for today.
func (t TLS) dated(leaf *x509.Certificate, now time.Time) error {
	switch {
	case now.After(leaf.NotAfter):
		return fmt.Errorf("the certificate %s has expired on %s: %w", t.Cert, leaf.NotAfter.UTC().Format(time.DateTime), errDated)
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("the certificate %s is of %s, which is not yet: %w", t.Cert, leaf.NotBefore.UTC().Format(time.DateTime), errDated)
	}
	return nil
}

// load reads the files and checks that clients could live with them. Beside errDated there is what could be served.
func (t TLS) load(now time.Time) (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(t.Cert, t.Key)
	switch {
	case err == nil:
	case strings.Contains(err.Error(), "does not match"):
		return nil, fmt.Errorf("the key %s is not that of the certificate %s", t.Key, t.Cert)
	case errors.Is(err, os.ErrNotExist), errors.Is(err, os.ErrPermission):
		return nil, fmt.Errorf("the certificate or its key cannot be read: %w", err)
	default:
		return nil, fmt.Errorf("certificate %s, key %s: %w", t.Cert, t.Key, err)
	}
	c := &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1", "http/1.0"}}
	if c.CipherSuites, err = suites(t.Ciphers); err != nil {
		return nil, err
	}
	file, must := strings.CutPrefix(t.ClientCA, "!")
	if file == "" {
		return c, t.dated(pair.Leaf, now)
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("the authorities of clients cannot be read: %w", err)
	}
	c.ClientCAs = x509.NewCertPool()
	if !c.ClientCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("the file of authorities %s has no certificate in it", file)
	}
	c.ClientAuth = tls.VerifyClientCertIfGiven
	if must {
		c.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return c, t.dated(pair.Leaf, now)
}

// certificates are a TLS in use. Its files are read again when they have changed; as long as what is in them does not
// fit together, what was read before stays.
type certificates struct {
	TLS
	log *slog.Logger

	mu      sync.Mutex
	checked time.Time
	stamps  []stamp // of what is in use
	config  *tls.Config
	failure string // why the files of now are not; "": they are
}

// certRecheckInterval is the minimum time between two checks of the certificate files.
const certRecheckInterval = time.Second

// stamp is which file there was.
type stamp struct {
	modified int64
	size     int64
	young    bool // times of files have steps of some milliseconds: it may change once more without another one
}

func newCertificates(t TLS, log *slog.Logger) (*certificates, error) {
	c := &certificates{TLS: t, log: log, checked: time.Now()}
	err := c.refresh()
	if err != nil {
		c.failure = err.Error()
	}
	return c, err
}

// refresh reads the files. Without an error they are not read again until they change; else each time, since a mode that is
// mended changes nothing that a stamp has.
func (c *certificates) refresh() error {
	stamps := c.look() // before they are read: a change in between is seen later
	config, err := c.load(c.checked)
	if err == nil {
		c.failure = ""
	}
	if err == nil || c.config == nil && errors.Is(err, errDated) {
		c.stamps, c.config = stamps, config
	}
	return err
}

func (c *certificates) look() (stamps []stamp) {
	for _, file := range []string{c.Cert, c.Key, strings.TrimPrefix(c.ClientCA, "!")} {
		var s stamp
		if info, err := os.Stat(file); err == nil {
			s = stamp{info.ModTime().UnixNano(), info.Size(), time.Since(info.ModTime()) < 100*time.Millisecond}
		}
		stamps = append(stamps, s)
	}
	return stamps
}

// current is for tls.Config.GetConfigForClient. It looks at the files once a second at most.
func (c *certificates) current(*tls.ClientHelloInfo) (*tls.Config, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if now.Sub(c.checked) < certRecheckInterval {
		return c.config, nil
	}
	c.checked = now
	if slices.Equal(c.look(), c.stamps) {
		return c.config, nil
	}
	if err := c.refresh(); err == nil {
		c.log.Info("certificate read again", "file", c.Cert, "until", c.config.Certificates[0].Leaf.NotAfter)
	} else if err.Error() != c.failure {
		c.failure = err.Error()
		c.log.Warn("changed certificate not taken", "err", err)
	}
	return c.config, nil
}
