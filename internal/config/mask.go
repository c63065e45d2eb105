package config

import (
	"regexp"
	"strings"

	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/config/syntax"
)

// redacted stands in the place of a secret.
const redacted = "***"

// maskedValue is a value as it may be shown.
func (o option) maskedValue(value string) string {
	if o.mask != nil {
		return o.mask(value)
	}
	return maskPasswords(value)
}

func maskAll(string) string { return redacted }

// maskAfterFirstWord shows the first word only.
func maskAfterFirstWord(value string) string {
	name, _ := cutWord(value)
	return name + " " + redacted
}

// maskCipher hides the secret of NAME [ADDRESS] VALOR CIPHER:SECRET [IV], and all but the name where the form is another.
func maskCipher(value string) string {
	fields := strings.Fields(value)
	for i, f := range fields {
		if cipher, _, found := strings.Cut(f, ":"); found && i > 1 && syntax.IsName(cipher) {
			fields[i] = cipher + ":" + redacted
			return strings.Join(fields[:i+1], " ") // a secret with blanks has them in what is taken for an IV
		}
	}
	return maskAfterFirstWord(value)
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
	value = radiusSecret.ReplaceAllString(value, "${1}"+redacted)
	value = ldapPassword.ReplaceAllString(value, "${1}"+redacted)
	value = headerLine.ReplaceAllString(value, "${1}"+redacted)
	value = alarm.Mask(value, redacted)
	value = userInURL.ReplaceAllString(value, "${1}"+redacted+"@")
	return basicauth.ReplaceAllString(value, "${1}"+redacted)
}
