package e2e

import (
	"regexp"
	"testing"
)

// Many frameworks ignore case in paths, so an example without (?i) would teach a rule that /Admin bypasses.
func TestDocumentedAccessRulesIgnoreCase(t *testing.T) {
	caseSensitive := regexp.MustCompile(`(?m)^route += \^/\S+ +(basicauth|ldapauth|radius|spnego|return:40[13]|break:40[13]).*`)
	forEachFile(t, ".md", func(text string) {
		for _, rule := range caseSensitive.FindAllString(text, -1) {
			t.Errorf("the pattern does not start with (?i): %s", rule)
		}
	})
}
