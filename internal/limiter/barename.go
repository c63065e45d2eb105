package limiter

import "regexp"

var (
	variableName = regexp.MustCompile(`\b(HTTP_[A-Z0-9_]+|REMOTE_(ADDR|PORT|USER|GROUPS)|REQUEST_(URI|METHOD)|PATH_INFO|QUERY_STRING|` +
		`SERVER_NAME|HTTPS_DN)\b|\b(cookie|qs|jwt)\[[^]]*\]`)
	similarName = regexp.MustCompile(`(?i:\bhttp_\w+|\bremote_\w+|\bx-[\w-]+|\b(cookie|qs)\[[^]]*\])|\b[A-Z]+_[A-Z_]+\b`)
)

// BareName returns a part of the constant text of key= that looks like the name of a variable, or "". isVariable is false if it
// may also be a name that the author has chosen, such as ALL_USERS or the label in HTTP_HOST:${HTTP_HOST}.
func (d *Definition) BareName() (name string, isVariable bool) {
	text := literalText(d.Key)
	if name := variableName.FindString(text); name != "" {
		return name, !regexp.MustCompile(`\$\{[^}]*` + regexp.QuoteMeta(name)).MatchString(d.Key)
	}
	return similarName.FindString(text), false
}
