package gateway

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// CheckShadowing reports client CAs that do not apply because another SNI entry matches their server name first.
// certain holds the cases that can be decided, and possible those that depend on a regular expression.
func (c Config) CheckShadowing() (certain, possible error) {
	matchers, err := c.compileSNI()
	if err != nil {
		return nil, nil // Check reports it
	}

	var errs, doubts []error
	for i, s := range c.SNI {
		if s.TLS.ClientCA == "" && !slices.ContainsFunc(c.Listen, hasClientCA) {
			continue // there is no CA to lose
		}

		first := c.findShadowing(i, matchers)
		if first >= 0 && c.losesClientCA(c.SNI[first], s.on) {
			errs = append(errs, fmt.Errorf("%s: the client CA of %s never applies, because %s (%s) matches first; "+
				"move this line above that one, or remove one of them", s.Where, s.Name, c.SNI[first].Name, c.SNI[first].Where))
			continue
		}

		if s.TLS.ClientCA == "" {
			continue // a pattern that only inherits its CA is a default, which earlier entries are meant to override
		}

		for j, earlier := range c.SNI[:i] {
			if mayOverlap(earlier, s) && (first < 0 || j < first) && c.losesClientCA(earlier, s.on) {
				doubts = append(doubts, fmt.Errorf("%s: the client CA of %s does not apply to names that also match %s (%s); "+
					"if it should, move this line above that one", s.Where, s.Name, earlier.Name, earlier.Where))
				break
			}
		}
	}
	return errors.Join(append(errs, c.checkSNIDirShadowing(matchers))...), errors.Join(doubts...)
}

func hasClientCA(l ListenerConfig) bool { return l.TLS != nil && l.TLS.ClientCA != "" }

// isExact reports whether s matches only one name.
func (s SNI) isExact() bool { return !s.Regexp && !strings.HasPrefix(s.Name, "*.") }

// findShadowing returns the index of the first earlier entry that is known to match every name of entry i, or -1.
func (c Config) findShadowing(i int, matchers sniMatchers) int {
	s := c.SNI[i]
	if s.isExact() {
		return matchers[:i].find(normalizeHost(s.Name))
	}

	return slices.IndexFunc(c.SNI[:i], func(earlier SNI) bool {
		if s.Regexp {
			return earlier.Regexp && earlier.Name == s.Name
		}
		return !earlier.Regexp && normalizeHost(earlier.Name) == normalizeHost(s.Name)
	})
}

// mayOverlap reports whether both entries are patterns whose overlap cannot be decided. An exact name above a pattern
// does not count, because that is the usual way to make an exception.
func mayOverlap(earlier, later SNI) bool {
	return !earlier.isExact() && !later.isExact() && (earlier.Regexp || later.Regexp)
}

// checkSNIDirShadowing reports the NAME.ca files that do not apply, because SNI entries precede sni-dir.
func (c Config) checkSNIDirShadowing(matchers sniMatchers) error {
	if c.SNIDir.Path == "" || len(c.SNI) == 0 {
		return nil
	}

	var errs []error
	entries, _ := os.ReadDir(c.SNIDir.Path) // Check reports a missing directory
	for _, e := range entries {
		name, isCA := strings.CutSuffix(e.Name(), ".ca")
		if !isCA || c.SNIDir.file(name, ".ca") == "" {
			continue
		}

		site := func(listenerTLS TLS) TLS { return TLS{ClientCA: c.SNIDir.clientCA(name, listenerTLS.ClientCA)} }
		if i := matchers.find(name); i >= 0 && c.losesClientCA(c.SNI[i], site) {
			errs = append(errs, fmt.Errorf("%s: the client CA %s in sni-dir never applies, because %s (%s) matches first; "+
				"give the name an sni line with this CA above that one", c.SNIDir.Where, e.Name(), c.SNI[i].Name, c.SNI[i].Where))
		}
	}
	return errors.Join(errs...)
}

// losesClientCA reports whether, on any listener, the entry used does not enforce the client CA of a site. site returns
// the settings of the site on a listener.
func (c Config) losesClientCA(used SNI, site func(listenerTLS TLS) TLS) bool {
	return slices.ContainsFunc(c.Listen, func(l ListenerConfig) bool {
		return l.TLS != nil && !enforces(used.on(*l.TLS).ClientCA, site(*l.TLS).ClientCA)
	})
}

// enforces reports whether the ClientCA setting used has the file of wanted, and requires a certificate if wanted does.
func enforces(used, wanted string) bool {
	if wanted == "" || used == wanted {
		return true
	}

	usedFile, usedRequires := strings.CutPrefix(used, "!")
	wantedFile, wantedRequires := strings.CutPrefix(wanted, "!")
	return isSameFile(usedFile, wantedFile) && (usedRequires || !wantedRequires)
}

// isSameFile reports whether two paths are equal or lead to the same file.
func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA != nil || errB != nil {
		return filepath.Clean(a) == filepath.Clean(b)
	}
	return os.SameFile(infoA, infoB)
}
