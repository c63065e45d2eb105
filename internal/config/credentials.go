package config

import (
	"bytes"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// FileUse is a file that an option reads or runs.
type FileUse struct {
	Where  string // "file:line" of the option
	Option string
	Path   string
}

// CredentialSource is a file that contains a cluster secret or an API token. Its path is absolute.
type CredentialSource struct {
	FileUse
	Inline bool // it is a configuration file
}

// recordCredentials fills in Config.Credentials. It leaves out the secrets of legions, which give no access to a node.
func (ld *loader) recordCredentials(entries []entry) {
	for _, e := range entries {
		o := ld.options[e.key]
		if e.placeholder || !slices.Contains([]string{"secret", "old-secret", "api-token"}, o.slot) {
			continue
		}

		add := func(path string, inline bool) {
			path, _ = filepath.Abs(path) // a node does not start without a working directory
			ld.config.Credentials = append(ld.config.Credentials, CredentialSource{FileUse{e.position.String(), e.key, path}, inline})
		}
		if strings.HasSuffix(o.name, "-file") {
			add(e.value, false)
			continue
		}

		for _, from := range e.origins {
			if from.File != "" {
				add(from.File, false)
			}
		}

		// A placeholder can take the text from any configuration file.
		secret := e.value
		if o.name == "api-token" {
			_, secret, _ = strings.Cut(secret, ":")
		}
		for _, path := range slices.Sorted(maps.Keys(ld.input.FileContents)) {
			if len(secret) >= minTokenLength && bytes.Contains(ld.input.FileContents[path], []byte(secret)) {
				add(path, true)
			}
		}
	}
}
