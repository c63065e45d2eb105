package config

import (
	"regexp"
	"strings"

	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/config/syntax"
)

// hidden stands in the place of a secret.
const hidden = "***"

// shownValue is a value as it may be shown.
func (o option) shownValue(value string) string {
	if o.mask != nil {
		return o.mask(value)
	}
	return maskPasswords(value)
}

func maskAll(string) string { return hidden }

// maskRest shows the first word only.
func maskRest(value string) string {
	name, _ := cutWord(value)
	return name + " " + hidden
}

// maskCipher hides the secret of NAME [ADDRESS] VALOR CIPHER:SECRET [IV], and all but the name where the form is another.
func maskCipher(value string) string {
	fields := strings.Fields(value)
	for i, f := range fields {
		if cipher, _, found := strings.Cut(f, ":"); found && i > 1 && syntax.IsName(cipher) {
			fields[i] = cipher + ":" + hidden
			return strings.Join(fields[:i+1], " ") // a secret with blanks has them in what is taken for an IV
		}
	}
	return maskRest(value)
}

var (
	// Values of these may have blanks and what else ends one elsewhere; a backslash takes the next byte along.
	radiusSecret = regexp.MustCompile(`(\bradius(?:-next)?:.*?\bsecret=)(?:\\.|[^,\\])*`)
	ldapPassword = regexp.MustCompile(`(\bldapauth(?:-next)?:.*?\bbindpw=)(?:\\.|[^;\\])*`)
	headerLine   = regexp.MustCompile(`(?i)((?:authorization|cookie):\s*)\S.*`)
	userInURL    = regexp.MustCompile(`(://[^/@:\s]*:)[^/@\s]+@`)
	basicauth    = regexp.MustCompile(`(basicauth(?:-next)?:[^,]*,[^,/:\s][^,:]*:).+`)
)

// MaskCommand is a command as it may be shown.
func MaskCommand(command string) string { return maskPasswords(command) }

// maskPasswords hides what looks like a password in a rule or a command.
func maskPasswords(value string) string {
	value = radiusSecret.ReplaceAllString(value, "${1}"+hidden)
	value = ldapPassword.ReplaceAllString(value, "${1}"+hidden)
	value = headerLine.ReplaceAllString(value, "${1}"+hidden)
	value = alarm.Mask(value, hidden)
	value = userInURL.ReplaceAllString(value, "${1}"+hidden+"@")
	return basicauth.ReplaceAllString(value, "${1}"+hidden)
}
