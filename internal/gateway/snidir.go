package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/sys/fsgate"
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

// clientCA returns the ClientCA setting for a name that has a NAME.ca file. The setting of the listener determines
// whether a client certificate is required.
func (d SNIDir) clientCA(name, listenerCA string) string {
	if strings.HasPrefix(listenerCA, "!") {
		return "!" + d.file(name, ".ca")
	}
	return d.file(name, ".ca")
}

// siteFiles says which files an SNIDir has for a server name.
type siteFiles struct {
	pair bool // the certificate and its key
	ca   bool // the client CAs
}

// examine looks for the files of a valid server name. An error means that the file system gave no answer.
func (d SNIDir) examine(name string) (siteFiles, error) {
	ca, err := fileExists(os.Lstat, d.file(name, ".ca")) // a broken link must not select the listener's CA
	if err != nil {
		return siteFiles{}, err
	}

	for _, ext := range []string{".crt", ".key"} {
		if exists, err := fileExists(os.Stat, d.file(name, ext)); !exists {
			return siteFiles{ca: ca}, err
		}
	}
	return siteFiles{pair: true, ca: ca}, nil
}

// fileExists reports whether stat finds file. It returns errors such as EIO, which leave that open.
func fileExists(stat func(string) (os.FileInfo, error), file string) (bool, error) {
	_, err := stat(file)
	for _, missing := range []error{os.ErrNotExist, os.ErrPermission, syscall.ENOTDIR, syscall.ELOOP, syscall.ENAMETOOLONG} {
		if errors.Is(err, missing) {
			return false, nil
		}
	}
	return err == nil, err
}

const (
	// newNamePatience replaces certPatience for a name that has no previous answer.
	newNamePatience = 2 * time.Second

	// maxAbsentNames limits the remembered names without files, because clients can send any number of them.
	maxAbsentNames = 4096
)

// sniDirIndex looks up server names in an SNIDir. While the file system is not responding, it repeats the last answer
// for each name. It is safe for concurrent use.
type sniDirIndex struct {
	SNIDir
	log                *slog.Logger
	warnings           clock.Throttle // about the file system
	incompleteWarnings clock.Throttle // about a client CA without a certificate

	mu          sync.Mutex
	present     map[string]siteFiles
	absent      map[string]bool
	silentSince time.Time // when the first lookup after the last finished one began; zero if there is none
}

func newSNIDirIndex(d SNIDir, log *slog.Logger) *sniDirIndex {
	return &sniDirIndex{SNIDir: d, log: log, present: map[string]siteFiles{}, absent: map[string]bool{}}
}

// lookup returns the TLS settings for a server name, if its certificate and key exist. Without a NAME.ca file, the
// client CAs of the listener apply. The listener always determines whether a client certificate is required.
//
// If the file system has never answered for the name, it may have its own CA, in whose place that of the listener must not
// admit clients. lookup then returns an error, unless the listener has no CA. A NAME.ca file without the certificate
// and key is always an error.
func (x *sniDirIndex) lookup(name, clientCA string) (t TLS, ok bool, err error) {
	t = TLS{Cert: x.file(name, ".crt"), Key: x.file(name, ".key"), Ciphers: x.Ciphers, ClientCA: clientCA}
	if t.Cert == "" {
		return TLS{}, false, nil
	}

	files, known := x.files(name)
	switch {
	case !known && clientCA != "":
		return TLS{}, false, fmt.Errorf("sni-dir %s is not responding, so the client CA of %s is unknown", x.Path, name)
	case files.ca && !files.pair:
		if x.incompleteWarnings.Allow(time.Minute) {
			x.log.Warn("sni-dir has a client CA but no certificate and key; refusing the name", "name", name, "dir", x.Path)
		}
		return TLS{}, false, fmt.Errorf("sni-dir has a client CA but no certificate and key for %s", name)
	case !files.pair:
		return TLS{}, false, nil
	case files.ca:
		t.ClientCA = x.clientCA(name, clientCA)
	}
	return t, true, nil
}

// files returns the current files of a name or, if the file system does not answer in time, the last known ones. All
// callers measure that time from the same moment, so only the first ones wait for a file system that hangs.
func (x *sniDirIndex) files(name string) (files siteFiles, known bool) {
	x.mu.Lock()
	if x.silentSince.IsZero() {
		x.silentSince = time.Now()
	}
	files, known = x.present[name]
	known = known || x.absent[name]
	deadline := x.silentSince.Add(newNamePatience)
	if known {
		deadline = x.silentSince.Add(certPatience)
	}
	x.mu.Unlock()

	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	answer := make(chan siteFiles, 1)
	if gate := fsgate.For(filepath.Clean(x.Path)); gate.Enter(ctx) == nil {
		go func() { // nothing waits for it to end, because it may hang
			defer gate.Leave()
			x.refresh(name, answer)
		}()
	}

	select {
	case current, ok := <-answer:
		if ok {
			return current, true
		}
	case <-ctx.Done():
	}

	if x.warnings.Allow(time.Minute) {
		x.log.Warn("sni-dir is not responding; using the files that it last had", "dir", x.Path)
	}
	return files, known
}

// refresh examines the files of a name, records them and sends them to answer. After an error it only closes answer.
func (x *sniDirIndex) refresh(name string, answer chan<- siteFiles) {
	defer close(answer)
	files, err := x.examine(name)

	x.mu.Lock()
	defer x.mu.Unlock()
	x.silentSince = time.Time{}
	if err != nil {
		return
	}

	delete(x.present, name)
	delete(x.absent, name)
	if len(x.absent) >= maxAbsentNames {
		clear(x.absent)
	}
	if files.pair || files.ca {
		x.present[name] = files
	} else {
		x.absent[name] = true
	}
	answer <- files
}

// sniDirCache holds the certificates that one listener has loaded from an SNIDir. Only names with files get an entry,
// so clients cannot make it grow without bound.
type sniDirCache struct {
	log *slog.Logger

	mu    sync.Mutex
	names map[string]*certReloader
}

// current returns the TLS configuration for a server name with the files t, or nil if they are not a valid certificate
// and key.
func (s *sniDirCache) current(name string, t TLS) *tls.Config {
	config := s.reloader(name, t).current()
	if config == nil || t.checkValidity(config.Certificates[0].Leaf, time.Now()) != nil {
		return nil
	}
	return config
}

// reloader returns the certReloader for a server name. A new one loads its files in the background.
func (s *sniDirCache) reloader(name string, t TLS) *certReloader {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.names[name]; c != nil && c.TLS == t {
		return c
	}

	c := &certReloader{TLS: t, log: s.log}
	s.names[name] = c
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startCheck(func() {
		if err := c.reload(); err != nil {
			c.failure = err.Error()
			s.log.Warn("failed to load certificate from sni-dir", "name", name, "err", err) // loading is retried on later handshakes
		}
	})
	return c
}
