package config

import (
	"fmt"
	"testing"
)

func TestLegionCipherIsOptionalAndChecked(t *testing.T) {
	for value, want := range map[string]string{
		"":                 "",
		"bf-cbc:abc":       "",
		"blowfish:abc":     "",
		"BF-CBC:abc":       "",
		"aes-128-ecb:abc":  "",
		"aes-256-cbc:a:bc": "",
		"aes256:abc":       "",
		"rot13:abc":        `node.ini:2: legion: unknown cipher "rot13"; use bf-cbc, or omit CIPHER:SECRET to derive the key from the cluster secret`,
		"bf-cbd:abc":       `node.ini:2: legion: unknown cipher "bf-cbd"; did you mean "bf-cbc"?`,
		"aes256-cbc:abc":   `node.ini:2: legion: unknown cipher "aes256-cbc"; did you mean "aes-256-cbc"?`,
	} {
		ld := newLoader(func(string) (string, bool) { return "", false })
		ld.loadText(t, "[cohort]\nlegion = web 100 "+value+"\n")
		ld.run()
		c, err := ld.result()

		switch {
		case want != "" && fmt.Sprint(err) != want:
			t.Errorf("%q: error = %v, want %s", value, err, want)
		case want == "" && (err != nil || len(c.Legions) != 1 || c.Legions[0].Valor != 100 || (c.Legions[0].Secret == "") != (value == "")):
			t.Errorf("%q: legions = %+v, error = %v", value, c.Legions, err)
		}
	}
}
