package auth

import (
	"crypto/hmac"
	"encoding/base64"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// maxCookieBytes is what browsers keep of one: RFC 6265, 6.1.
const maxCookieBytes = 4096

// KeepCookies has a login's cookie count on all nodes that have the key; it must be nobody else's. It must be called before
// the first request. Without it a cookie counts where it was given.
func (s *Stack) KeepCookies(key []byte) { s.cookieHasher = newKeyedHasher(key) }

// cookieName is another one for rules that differ, so that a browser keeps both.
func (g *authAction) cookieName() string {
	sum := g.stack.cookieHasher.sum("name", g.args)
	return router.OwnCookie + hex.EncodeToString(sum[:6])
}

// cookieMAC is what nobody else can write: that this rule has let in the user, at this address, and until when.
func (g *authAction) cookieMAC(client, end, user, groups string) string {
	sum := g.stack.cookieHasher.sum("login", g.args, client, end, user, groups)
	return encodeBase64URL(string(sum[:]))
}

func encodeBase64URL(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }

// setCookie sends a cookie with the answer, if the client's next requests may come without credentials. Where somebody can listen
// there is none: he could use it, too.
func (g *authAction) setCookie(r *router.Request, c Credentials, res Result) {
	if g.opts.Cookie == 0 || !c.Secure {
		return
	}
	end := time.Now().Add(g.opts.Cookie)
	if !res.Until.IsZero() {
		end = earlier(end, res.Until)
	}
	until, groups := strconv.FormatInt(end.Unix(), 36), strings.Join(res.Groups, ",")
	cookie := http.Cookie{
		Name:  g.cookieName(),
		Value: strings.Join([]string{until, encodeBase64URL(res.User), encodeBase64URL(groups), g.cookieMAC(c.Remote, until, res.User, groups)}, "."),
		Path:  "/", MaxAge: int(time.Until(end).Seconds()), Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
	if text := cookie.String(); cookie.MaxAge > 0 && len(text) <= maxCookieBytes {
		r.AddHeader("Set-Cookie", text)
	}
}

// loginFromCookie gives the login that the client's cookie stands for.
func (g *authAction) loginFromCookie(r *router.Request) (res Result, ok bool) {
	if g.opts.Cookie == 0 {
		return res, false
	}
	client, _ := r.Var("REMOTE_ADDR")
	return g.verifyCookie(r.Own(g.cookieName()), client)
}

// verifyCookie reads a cookie of the client at that address.
func (g *authAction) verifyCookie(value, client string) (res Result, ok bool) {
	parts := strings.Split(value, ".")
	if len(parts) != 4 {
		return res, false
	}
	user, err1 := base64.RawURLEncoding.DecodeString(parts[1])
	groups, err2 := base64.RawURLEncoding.DecodeString(parts[2])
	if err1 != nil || err2 != nil || !hmac.Equal([]byte(parts[3]), []byte(g.cookieMAC(client, parts[0], string(user), string(groups)))) {
		return res, false
	}
	end, err := strconv.ParseInt(parts[0], 36, 64)
	if err != nil || time.Now().Unix() >= end {
		return res, false
	}
	res = Result{Outcome: Accept, User: string(user), source: fromCache}
	if len(groups) > 0 {
		res.Groups = []string{string(groups)} // joined as they are needed
	}
	return res, true
}
