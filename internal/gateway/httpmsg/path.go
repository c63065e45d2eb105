package httpmsg

import (
	"fmt"
	"net/url"
	"strings"
)

// KeepEscapes makes u.EscapedPath retain the percent-encoding of the parsed path. If a path has a character that should
// have been encoded, such as "|", net/url re-encodes the decoded path, which turns %2F into a separator. KeepEscapes
// encodes only those characters.
func KeepEscapes(u *url.URL) {
	if u.RawPath == "" || u.EscapedPath() == u.RawPath {
		return
	}
	var b strings.Builder
	for _, c := range []byte(u.RawPath) {
		if c > ' ' && c < 0x7f && !strings.ContainsRune("\"#<>?\\^`{|}", rune(c)) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	u.RawPath = b.String()
}
