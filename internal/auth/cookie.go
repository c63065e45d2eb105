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

// longestCookie is what browsers keep of one: RFC 6265, 6.1.
const longestCookie = 4096

// KeepCookies has a login's cookie count on all nodes that have the key; it must be nobody else's. It must be called before
// the first request. Without it a cookie counts where it was given.
func (s *Stack) KeepCookies(key []byte) { s.cookies = newKeyed(key) }

// cookieName is another one for rules that differ, so that a browser keeps both.
func (g *guard) cookieName() string {
	of := g.stack.cookies.sum("name", g.rule)
	return router.OwnCookie + hex.EncodeToString(of[:6])
}

// seal is what nobody else can write: that this rule has let in the user, at this address, and until when.
func (g *guard) seal(client, end, user, groups string) string {
	sum := g.stack.cookies.sum("login", g.rule, client, end, user, groups)
	return encode(string(sum[:]))
}

func encode(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }

// give sends a cookie with the answer, if the client's next requests may come without credentials. Where somebody can listen
// there is none: he could use it, too.
func (g *guard) give(r *router.Request, c Credentials, res Result) {
	if g.how.Cookie == 0 || !c.Secure {
		return
	}
	end := time.Now().Add(g.how.Cookie)
	if !res.Until.IsZero() {
		end = earlier(end, res.Until)
	}
	until, groups := strconv.FormatInt(end.Unix(), 36), strings.Join(res.Groups, ",")
	cookie := http.Cookie{
		Name:  g.cookieName(),
		Value: strings.Join([]string{until, encode(res.User), encode(groups), g.seal(c.Remote, until, res.User, groups)}, "."),
		Path:  "/", MaxAge: int(time.Until(end).Seconds()), Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
	if text := cookie.String(); cookie.MaxAge > 0 && len(text) <= longestCookie {
		r.AddHeader("Set-Cookie", text)
	}
}

// returning gives the login that the client's cookie stands for.
func (g *guard) returning(r *router.Request) (res Result, ok bool) {
	if g.how.Cookie == 0 {
		return res, false
	}
	client, _ := r.Var("REMOTE_ADDR")
	return g.open(r.Own(g.cookieName()), client)
}

// open reads a cookie of the client at that address.
func (g *guard) open(value, client string) (res Result, ok bool) {
	parts := strings.Split(value, ".")
	if len(parts) != 4 {
		return res, false
	}
	user, err1 := base64.RawURLEncoding.DecodeString(parts[1])
	groups, err2 := base64.RawURLEncoding.DecodeString(parts[2])
	if err1 != nil || err2 != nil || !hmac.Equal([]byte(parts[3]), []byte(g.seal(client, parts[0], string(user), string(groups)))) {
		return res, false
	}
	end, err := strconv.ParseInt(parts[0], 36, 64)
	if err != nil || time.Now().Unix() >= end {
		return res, false
	}
	res = Result{Outcome: Accept, User: string(user), from: fromMemory}
	if len(groups) > 0 {
		res.Groups = []string{string(groups)} // joined as they are needed
	}
	return res, true
}
