package syntax

// IsName tells whether s looks like the name of an option or a variable, so that it may be repeated in a
// message: anything else could be a secret that slipped.
func IsName(s string) bool {
	if s == "" || len(s) > 64 {
		return false
	}
	for _, c := range []byte(s) {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_', c == '.':
		default:
			return false
		}
	}
	return true
}

// Label names an option at the head of a message.
func Label(key string) string {
	if IsName(key) {
		return key
	}
	return "this"
}
