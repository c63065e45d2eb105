package redact

import "testing"

func TestTextHidesQueriesAndPasswords(t *testing.T) {
	for text, want := range map[string]string{
		`Get "https://h/k?a=b c\"d": EOF`:  `Get "https://h/k?***": EOF`,
		`Get "/moved?hush": too many`:      `Get "/moved?***": too many`,
		`set http://u:p@ss@h:1/?hush: EOF`: `set http://u:***@h:1/?***: EOF`,
		`http://u:hu/s?h@h/`:               `http://u:***@h/`,
		`curl 'http://h?a@b' ftp://h/?c`:   `curl 'http://h?***' ftp://h/?***`,
		`ldap://u:p@a,ldap://u:p@b`:        `ldap://u:***@a,ldap://u:***@b`,
		`"/bin/curl http://u:p@h/"`:        `"/bin/curl http://u:***@h/"`,
		`http://[::1]:80/@me or "^/a?b"?`:  `http://[::1]:80/@me or "^/a?b"?`,
	} {
		if got := Text(text); got != want {
			t.Errorf("Text(%s) = %s, want %s", text, got, want)
		}
	}
}
