package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/suggest"
)

// cipherNames returns OpenSSL's names for Blowfish and AES, which uWSGI files use in the legion option. The most common
// names come first, because the earlier name wins a tie between suggestions.
func cipherNames() []string {
	names := []string{"bf-cbc", "bf", "blowfish", "bf-cfb", "bf-ecb", "bf-ofb", "aes128", "aes192", "aes256"}
	for _, mode := range []string{"cbc", "cfb", "cfb1", "cfb8", "ctr", "ecb", "gcm", "ofb"} {
		names = append(names, "aes-128-"+mode, "aes-192-"+mode, "aes-256-"+mode)
	}
	return names
}

// checkCipher returns an error with a suggestion unless name is a known cipher. Like OpenSSL, it ignores case.
func checkCipher(name string) error {
	names := cipherNames()
	lower := strings.ToLower(name)
	if slices.Contains(names, lower) {
		return nil
	}
	if nearest, found := suggest.Nearest(lower, names, 2); found {
		return fmt.Errorf("unknown cipher %q; did you mean %q?", name, nearest)
	}
	return fmt.Errorf("unknown cipher %q; use bf-cbc, or omit CIPHER:SECRET to derive the key from the cluster secret", name)
}
