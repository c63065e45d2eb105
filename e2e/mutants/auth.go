package main

const (
	parseFile   = "internal/auth/parse.go"
	guardFile   = "internal/auth/guard.go"
	sharedFile  = "internal/cachesvc/replays.go"
	radiusFile  = "internal/auth/radius/packet.go"
	ldapFile    = "internal/auth/ldap/ldap.go"
	acceptFile  = "internal/auth/spnego/acceptor.go"
	replaysFile = "internal/auth/spnego/spnego.go"
	pacFile     = "internal/auth/spnego/pac.go"
	cookieFile  = "internal/auth/cookie.go"
)

func authTest(run string) suite   { return suite{pkg: "./internal/auth", run: run} }
func radiusTest(run string) suite { return suite{pkg: "./internal/auth/radius", run: run} }
func spnegoTest(run string) suite { return suite{pkg: "./internal/auth/spnego", run: run} }

// ldapTest needs a directory, a real one.
func ldapTest(run string) suite {
	return suite{pkg: "./internal/auth/ldap", run: run, flags: "-tags=integration"}
}

// ofTheLogins are rules of who may come in.
func ofTheLogins() []mutant {
	return []mutant{
		{
			"an empty password is one",
			one(parseFile, `case c.Password == "":`, `case c.Password == "" && false:`),
			authTest("TestParseBounds"),
		},
		{
			"a control byte in a password is none",
			one(parseFile, "case hasControl(c.User + c.Password):", "case hasControl(c.User):"),
			authTest("TestParseBounds"),
		},
		{
			"of two Authorization headers the first counts",
			one(parseFile, "n > 1 {", "n > 2 {"),
			authTest("TestHeaders|TestLongHeader"),
		},
		{
			"a user may be of any length",
			one(parseFile, "case len(c.User) > longestUser:", "case len(c.User) > 10*longestUser:"),
			authTest("TestParseBounds"),
		},
		{
			"clients may say who they are by headers",
			one("internal/auth/stack.go", "		scope.Unsee(router.Identities...)\n", ""),
			authTest("TestIdentitiesOfClients"),
		},
		{
			"a path may be spelt so that the rule does not see it",
			one("internal/auth/stack.go", "		scope.OnePath()\n", ""),
			authTest("TestSpellingsOfPaths"),
		},
		{
			"clients may go on with HTTP/2 to the server behind the rules",
			one("internal/gateway/proxy/http.go", "	if upgradeBypassesRules(q.header.Get(\"Upgrade\")) {", "	if false {"),
			suite{pkg: "./internal/gateway", run: "TestUpgradeToHTTP2IsNotForwarded"},
		},
		{
			"a back end that cannot tell lets in",
			one("internal/auth/guard.go", "res = Result{Outcome: Unavailable, Reason: fmt.Sprintf(\"panic", "res = Result{Outcome: Accept, User: \"x\", Reason: fmt.Sprintf(\"panic"),
			authTest("TestChains"),
		},
		{
			"an unknown user costs nothing",
			one("internal/auth/htpasswd.go", "		v = table.decoy\n", ""),
			authTest("TestDecoy"),
		},
		{
			"everybody may write the password file",
			one("internal/auth/htpasswd.go", "info.Mode().Perm()&0o002 != 0:", "info.Mode().Perm()&0o100000 != 0:"),
			authTest("TestMistakes"),
		},
		{
			"LDAP: an answer to something else lets in",
			one("internal/auth/ldap/binder.go", " answer.Children[0].Value != b.last ||", ""),
			suite{pkg: "./internal/auth/ldap", run: "TestOnlyItsOwnAnswerCounts"},
		},
		{
			"RADIUS: the Response Authenticator is not looked at",
			one(radiusFile, "subtle.ConstantTimeCompare(sum[:], b[authenticator:headLength]) != 1 {", "subtle.ConstantTimeCompare(sum[:], b[authenticator:headLength]) > 1 {"),
			radiusTest("TestJudge"),
		},
		{
			"RADIUS: the Message-Authenticator is not looked at",
			one(radiusFile, "	if !hmac.Equal(mac.Sum(nil), b[at:at+md5.Size]) {", "	if false {"),
			radiusTest("TestJudge"),
		},
		{
			"RADIUS: an answer needs no Message-Authenticator",
			one(radiusFile, "case !signed && needSigned && !q.status:", "case !signed && needSigned && q.status:"),
			radiusTest("TestJudge"),
		},
		{
			"RADIUS: an answer to another request counts",
			one(radiusFile, "	if b[1] != q.wire[1] {", "	if false {"),
			radiusTest("TestJudge"),
		},
		{
			"LDAP: what is typed is part of the filter",
			one(ldapFile, "goldap.EscapeFilter(typed) + \")\" + d.filter", "typed + \")\" + d.filter"),
			suite{pkg: "./internal/auth/ldap", run: "FuzzFilter"},
		},
		{
			"LDAP: a name that the directory finds is the one that was typed",
			one(ldapFile, "if d.fold && strings.EqualFold(value, typed) {", "if strings.EqualFold(strings.TrimSpace(value), strings.TrimSpace(typed)) {"),
			ldapTest("TestLogins"),
		},
		{
			"LDAP: of two entries the first counts",
			one(ldapFile, "case len(found.Entries) > 1:", "case len(found.Entries) > 2:"),
			ldapTest("TestLogins"),
		},
		{
			"LDAP by Kerberos: a server need not show who it is",
			one("internal/auth/krb5/login.go", "err == nil && !l.done {", "err == nil && !l.done && l.begun && false {"),
			suite{pkg: "./internal/auth/krb5", run: "TestLogin"},
		},
		{
			"SPNEGO: a ticket for another service counts",
			one(acceptFile, "	if !a.service.is(m.service) {", "	if false {"),
			spnegoTest("TestRefuse"),
		},
		{
			"SPNEGO: no clock is too far off",
			one(acceptFile, "case off > a.skew || off < -a.skew:", "case false:"),
			spnegoTest("TestRefuse"),
		},
		{
			"SPNEGO: the authenticator may be another client's",
			one(acceptFile, "case proof.realm != g.realm || !slices.Equal(proof.name, g.name):", "case false:"),
			spnegoTest("TestRefuse"),
		},
		{
			"SPNEGO: a token counts twice",
			one(replaysFile, "	case !first:\n", "	case false:\n"),
			spnegoTest("TestReplay"),
		},
		{
			"SPNEGO: a token counts on each node",
			one(replaysFile, "if first && err == nil && b.shared != nil {", "if false {"),
			spnegoTest("TestReplaysOfAllNodes"),
		},
		{
			"SPNEGO: the cluster takes a token that was there",
			one(sharedFile, "case err == nil && res.Code == op.Exists:\n		return false, nil", "case err == nil && res.Code == op.Exists:\n		return true, nil"),
			nodeTest("TestKerberosTokenIsAcceptedOnceClusterWide"),
		},
		{
			"SPNEGO: clients say themselves which groups they are in",
			one(pacFile, "	if !hmac.Equal(sum, signature) {", "	if !hmac.Equal(sum, signature) && false {"),
			spnegoTest("TestGroups|TestEachByteOfAPAC"),
		},
		{
			"SPNEGO: the groups may be another client's",
			one(pacFile, `client.Name != strings.Join(g.name, "/") ||`, `client.Name+strings.Join(g.name, "/") == "" ||`),
			spnegoTest("TestGroups"),
		},
		{
			"cookies: anybody can make one",
			one(cookieFile, "|| !hmac.Equal(", "|| parts[3] == \"\" && !hmac.Equal("),
			authTest("TestCookies"),
		},
		{
			"cookies: applications see them",
			one("internal/auth/stack.go", "			scope.OwnCookies()\n", ""),
			authTest("TestNobodyElseSeesTheCookie"),
		},
		{
			"cookies: one counts for ever",
			one(cookieFile, "time.Now().Unix() >= end", "end < 0"),
			authTest("TestCookies"),
		},
		{
			"cookies: without a secret the key is everybody's",
			one("node/node.go", `if n.cfg.Cluster.Secret != "" {`, "if true {"),
			nodeTest("TestLoginCookieIsValidOnNodesWithSecret"),
		},
		{
			"failed logins are not told to other nodes",
			one("node/node.go", "	n.shareLoginFailures()\n", ""),
			nodeTest("TestFailedLoginsAreCountedClusterWide"),
		},
		{
			"who has too many failed logins is asked for none the less",
			one(guardFile, "	if h.wait <= 0 {\n		return Result{}, false\n	}", "	if true {\n		return Result{}, false\n	}"),
			authTest("TestThrottle"),
		},
	}
}
