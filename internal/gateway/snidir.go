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

// SNIDir is a directory with certificates for clients that ask for a name: NAME.crt, NAME.key and, for the authorities of
// clients, NAME.ca. It is looked into when somebody asks, so that a site needs no line of its own.
type SNIDir struct {
	Path    string // empty: there is none
	Ciphers string // as of TLS
	Where   string // file:line, for messages
}

func (d SNIDir) check() error {
	if d.Path == "" {
		return nil
	}
	_, err := suites(d.Ciphers)
	if info, statErr := os.Stat(d.Path); statErr != nil {
		err = errors.Join(err, fmt.Errorf("sni-dir cannot be read: %w", statErr))
	} else if !info.IsDir() {
		err = errors.Join(err, fmt.Errorf("sni-dir: %s is no directory", d.Path))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", d.Where, err)
	}
	return nil
}

// file is the one of a name; empty: it can have none. What a client says must not lead out of the directory.
func (d SNIDir) file(name, ending string) string {
	isOther := func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	}
	if d.Path == "" || name == "" || name[0] == '.' || len(name) > 253 || strings.IndexFunc(name, isOther) >= 0 {
		return ""
	}
	return filepath.Join(d.Path, name+ending)
}

// of is the TLS of a name, which has files now. Without authorities of its own it has those of the address; whether clients
// need a certificate is as the address says.
func (d SNIDir) of(name, authorities string) (t TLS, ok bool) {
	t = TLS{Cert: d.file(name, ".crt"), Key: d.file(name, ".key"), Ciphers: d.Ciphers, ClientCA: authorities}
	if t.Cert == "" || !isThere(t.Cert) || !isThere(t.Key) {
		return TLS{}, false
	}
	if own := d.file(name, ".ca"); isThere(own) {
		if t.ClientCA = own; strings.HasPrefix(authorities, "!") {
			t.ClientCA = "!" + own
		}
	}
	return t, true
}

func isThere(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// found are the certificates of an SNIDir that clients of one address have asked for. There are no more than files.
type found struct {
	SNIDir
	authorities string
	log         *slog.Logger

	mu    sync.Mutex
	names map[string]*certificates
}

// current is what a client gets that asks for name; nil: nothing, since there are no files, or none that fit together.
func (f *found) current(name string) *tls.Config {
	t, ok := f.of(name, f.authorities)
	if !ok {
		return nil
	}
	f.mu.Lock()
	c := f.names[name]
	if c == nil || c.TLS != t {
		var err error
		if c, err = newCertificates(t, f.log); err != nil {
			f.log.Warn("a certificate of sni-dir is not taken", "name", name, "err", err) // until they can be read
		}
		f.names[name] = c
	}
	f.mu.Unlock()
	config, _ := c.current(nil) // it never fails
	if config == nil || t.dated(config.Certificates[0].Leaf, time.Now()) != nil {
		return nil
	}
	return config
}
