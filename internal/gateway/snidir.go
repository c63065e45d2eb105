package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// SNIDir is a directory of certificates by server name: NAME.crt, NAME.key and, optionally, the client CAs in NAME.ca.
// It is searched during the handshake, so adding a site needs no configuration change.
type SNIDir struct {
	Path    string // empty disables the lookup
	Ciphers string // see TLS.Ciphers
	Where   string // file:line, for error messages
}

func (d SNIDir) check() error {
	if d.Path == "" {
		return nil
	}

	_, err := parseCiphers(d.Ciphers)
	if info, statErr := os.Stat(d.Path); statErr != nil {
		err = errors.Join(err, fmt.Errorf("cannot read sni-dir: %w", statErr))
	} else if !info.IsDir() {
		err = errors.Join(err, fmt.Errorf("sni-dir: %s is not a directory", d.Path))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", d.Where, err)
	}
	return nil
}

// file returns the path of the file for a server name, or "" if the name is invalid. The name comes from the client and
// must not escape the directory.
func (d SNIDir) file(name, ext string) string {
	isOther := func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	}
	if d.Path == "" || name == "" || name[0] == '.' || len(name) > 253 || strings.IndexFunc(name, isOther) >= 0 {
		return ""
	}
	return filepath.Join(d.Path, name+ext)
}

// lookup returns the TLS settings for a server name, if its certificate and key exist. Without a NAME.ca file, the
// client CAs of the listener apply. The listener always determines whether a client certificate is required.
func (d SNIDir) lookup(name, clientCA string) (t TLS, ok bool) {
	t = TLS{Cert: d.file(name, ".crt"), Key: d.file(name, ".key"), Ciphers: d.Ciphers, ClientCA: clientCA}
	if t.Cert == "" || !fileExists(t.Cert) || !fileExists(t.Key) {
		return TLS{}, false
	}
	if own := d.file(name, ".ca"); fileExists(own) {
		t.ClientCA = own
		if strings.HasPrefix(clientCA, "!") {
			t.ClientCA = "!" + own
		}
	}
	return t, true
}

func fileExists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// sniDirCache holds the certificates that one listener has loaded from an SNIDir. Only names with files get an entry,
// so clients cannot make it grow without bound.
type sniDirCache struct {
	SNIDir
	clientCA string
	log      *slog.Logger

	mu    sync.Mutex
	names map[string]*certReloader
}

// current returns the TLS configuration for a server name, or nil if the directory has no valid certificate and key for
// it.
func (s *sniDirCache) current(name string) *tls.Config {
	t, ok := s.lookup(name, s.clientCA)
	if !ok {
		return nil
	}

	s.mu.Lock()
	c := s.names[name]
	if c == nil || c.TLS != t {
		var err error
		if c, err = newCertReloader(t, s.log); err != nil {
			s.log.Warn("failed to load certificate from sni-dir", "name", name, "err", err) // loading is retried on later handshakes
		}
		s.names[name] = c
	}
	s.mu.Unlock()

	config := c.current()
	if config == nil || t.checkValidity(config.Certificates[0].Leaf, time.Now()) != nil {
		return nil
	}
	return config
}
