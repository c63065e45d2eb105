package main

// ofTheGateway are about clients, and the servers in front and behind.
func ofTheGateway() []mutant {
	noticed := func(run string) suite { return suite{pkg: "./internal/gateway", run: run, flags: "-tags=integration"} }
	return []mutant{
		{
			"a value of a packet may end its line",
			one("internal/gateway/packet.go", "strings.IndexFunc(value, isWrong) >= 0", "strings.IndexFunc(value, isWrong) == -2"),
			noticed("TestUWSGIListenerTranslatesAndValidatesPackets"),
		},
		{
			"a packet may say how the body is framed",
			one("internal/gateway/packet.go", "case header == \"Expect\", slices.Contains(httpmsg.HopByHop, header):", "case header == \"Expect\", slices.Contains(httpmsg.HopByHop[:1], header):"),
			noticed("TestUWSGIListenerTranslatesAndValidatesPackets"),
		},
		{
			"a server in front is believed who the client is where rules ask for passwords",
			one("router/forwarded.go", "case v[0] == \"REMOTE_USER\" && len(r.router.strippedHeaders) > 0:", "case v[0] == \"\":"),
			suite{pkg: "./router", run: "TestForwardedVarsOverrideRequest"},
		},
		{
			"what must not be done twice is sent to another server",
			one("internal/gateway/proxy/retry.go", "return !u.delivered || l != nil && isIdempotent(r)", "return true"),
			noticed("TestRetryOnlyWhenSafe"),
		},
		{
			"whoever names a host gets its requests",
			one("internal/gateway/subscription/pool.go", "if p.Keys != nil {", "if false {"),
			suite{pkg: "./internal/gateway/subscription", run: "TestPoolVerifiesSignatures"},
		},
		{
			"an announcement counts twice",
			one("internal/gateway/subscription/pool.go", "packet.Time <= all[i].time", "packet.Time < all[i].time"),
			suite{pkg: "./internal/gateway/subscription", run: "TestPoolVerifiesSignatures"},
		},
		{
			"a site for clients with certificates is reached over another name",
			one("internal/gateway/sni.go", "return strings.HasPrefix(wanted, \"!\") && wanted != g.clientCAFor(negotiated, listenerTLS)", "return false && wanted != g.clientCAFor(negotiated, listenerTLS)"),
			noticed("TestSNISelectsCertificateAndRejectsMisdirectedRequests"),
		},
		{
			"harakiri does not count while a client sends its body",
			one("internal/gateway/spool/body.go", "if !b.deadline.IsZero() && b.deadline.Before(deadline) {", "if false {"),
			noticed("TestHarakiriAppliesWhileReadingBody"),
		},
		{
			"two slashes pass a rule for one",
			one("router/compile.go", "case path && (strings.Contains(text, \"//\") ||", "case path && (text == \"//\" ||"),
			suite{pkg: "./router", run: "TestRuleTestsMergeRepeatedSlashes"},
		},
		{
			"http-to may be the node itself",
			one("internal/gateway/proxy/proxy.go", "case isSelf(t.addrs[0]):", "case false:"),
			noticed("TestHTTPToSkipsOwnAddress"),
		},
	}
}
