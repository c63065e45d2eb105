package config

import "regexp"

var (
	// numericArgument matches the argument syntax of the options whose value is, or ends with, one number. Its group is
	// what precedes the number.
	numericArgument = regexp.MustCompile(`^(\[?[A-Z]+\]?[ =])?(?:N|TIME|SECONDS|MILLISECONDS|SIZE|MB|MODE)(?:\|[a-z]+)*$`)

	commentedNumber     = regexp.MustCompile(`^([0-9][\w.]*)(?:\s*;|\s+#)`)
	commentedWordNumber = regexp.MustCompile(`^(\S+(?:\s+|=)[0-9][\w.]*)(?:\s*;|\s+#)`)
)

// dropNumberComments removes a comment that follows the value of a numeric option, and adds a notice. uWSGI has no inline
// comments either, but it stops reading a number at the first other character, so such files work there.
func (ld *loader) dropNumberComments(entries []entry) []entry {
	for i, e := range entries {
		o, isOption := ld.options[e.key]
		if !isOption || e.placeholder {
			continue
		}

		argument := o.argument()
		if o.name == "chmod-socket" { // a boolean option that also takes a mode
			argument = "MODE"
		}

		form := numericArgument.FindStringSubmatch(argument)
		if form == nil {
			continue
		}

		m := commentedNumber.FindStringSubmatch(e.value)
		if m == nil && form[1] != "" {
			m = commentedWordNumber.FindStringSubmatch(e.value)
		}

		if m != nil {
			entries[i].value = m[1]
			ld.notice(e.position,
				"%s: ignoring the comment after the number; put it on its own line, because other options treat it as part of the value", e.key)
		}
	}
	return entries
}
