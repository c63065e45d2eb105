package main

func sharesTest(run string) suite { return suite{pkg: "./internal/webdav", run: run, flags: "-short"} }

// ofTheShares are rules of WebDAV: what clients' data hangs on.
func ofTheShares() []mutant {
	return []mutant{
		{
			"shares: conditions are not looked at once the body has come",
			one("internal/webdav/put.go", "release, old, err := c.acquireForPut(c.uidTargets(kind, c.name)...)", "release, old, err := func() {}, old, error(nil)"),
			sharesTest("TestConcurrentConditionalWritesHaveOneWinner"),
		},
		{
			"shares: writers do not wait for each other",
			one("internal/webdav/lock/reservation.go", "		if !h.busy(targets) {", "		if true {"),
			sharesTest("TestConcurrentConditionalWritesHaveOneWinner"),
		},
		{
			"shares: an upload that broke off is stored",
			one("internal/webdav/put.go", "want >= 0 && want != n", "false"),
			sharesTest("TestInterruptedUploadKeepsOldFile"),
		},
		{
			"shares: MOVE does not look at its source first",
			one("internal/webdav/copy.go", "	if t.source, err = t.t.lstat(t.name); err != nil {\n		return err\n	}\n", "	t.source, _ = t.t.lstat(\".\")\n"),
			sharesTest("TestMethodsReturnExpectedStatusAndFiles|TestRandomRequestsMatchModel"),
		},
		{
			"shares: what was being replaced when a node died is not put back",
			one("internal/webdav/sharefs.go", "			if old {", "			if false {"),
			sharesTest("TestSweepRemovesOnlyOldTemporaryFiles"),
		},
		{
			"shares: a tree may be copied into itself",
			one("internal/webdav/copy.go", " || inside(to, t.name) || inside(t.name, to):", ":"),
			sharesTest("TestMethodsReturnExpectedStatusAndFiles|TestRandomRequestsMatchModel"),
		},
		{
			"shares: locks of members do not protect their collection",
			one("internal/webdav/lock/reservation.go", "		if t.Deep && t.Need == NeedWrite {", "		if false {"),
			suite{pkg: "./internal/webdav/lock", run: "TestLocalMatchesReferenceModel", flags: "-rapid.nofailfile"},
		},
		{
			"shares: a token of another user counts",
			one("internal/webdav/lock/reservation.go", "l.Principal == c.Principal && slices.Contains", "slices.Contains"),
			sharesTest("TestLockTokenWorksOnlyForOwner"),
		},
		{
			"shares: an upload loses the properties of the file",
			one("internal/webdav/put.go", "		if len(p) > 0 {", "		if false {"),
			sharesTest("TestPutKeepsModeAndProperties"),
		},
		{
			"shares: a PROPPATCH that is refused in part is done in part",
			one("internal/webdav/proppatch.go", "		c.writePatchResponse(info.IsDir(), patches, refused)\n		return nil\n", ""),
			sharesTest("TestProppatchIsAtomic"),
		},
		{
			"shares: names of the share's own are served",
			one("internal/webdav/names.go", "	return isReserved(segment) || s.cfg", "	return s.cfg"),
			sharesTest("TestMaliciousPathsCannotEscapeShare|TestHTMLListingIsEscapedAndSorted"),
		},
		{
			"shares: a fragment is a part of the path",
			one("internal/webdav/names.go", ` || strings.Contains(lower, "#")`, ""),
			sharesTest("TestMethodsReturnExpectedStatusAndFiles"),
		},
		{
			"shares: document types are read",
			one("internal/webdav/davxml/read.go", `		return errors.New("XML document type declarations are not allowed")`, "		return nil"),
			sharesTest("TestMaliciousXMLIsRejected"),
		},
		{
			"shares: every upload within a tick has one tag",
			one("internal/webdav/put.go", "return time.Unix(int64(seconds), int64(now.Nanosecond()))", "return time.Unix(int64(seconds), 0)"),
			sharesTest("TestEveryUploadGetsNewETag"),
		},
		{
			"books: a UID can be there twice",
			one("internal/webdav/put.go", "	if err := c.checkUniqueUID(kind, c.name, uid, \"\"); err != nil {\n		return err\n	}\n", "	_ = uid\n"),
			sharesTest("TestAddressBookEnforcesPreconditions"),
		},
		{
			"books: writers of one UID do not wait for each other",
			one("internal/webdav/objects.go", "	if k == nil {\n		return nil\n	}\n	return []lock.Target", "	if k != nil {\n		return nil\n	}\n	return []lock.Target"),
			sharesTest("TestConcurrentPutsOfOneUIDHaveOneWinner"),
		},
		{
			"books: what is gone is not told",
			one("internal/webdav/objectlist.go", "			changed = append(changed, objectVersion{base: prev.base})", "			changed = changed[:len(changed):len(changed)]"),
			sharesTest("TestSyncCollectionReportsChanges|TestSyncFromAnyTokenConverges"),
		},
		{
			"books: half an answer has the token of the whole",
			one("internal/webdav/sync.go", "		now = applyChanges(old, changed)\n", ""),
			sharesTest("TestSyncCollectionReportsChanges|TestSyncFromAnyTokenConverges"),
		},
		{
			"books: homes of others can be reached as a destination",
			one("internal/webdav/copy.go", "t.hidden(to)", "t.deniedName(to)"),
			sharesTest("TestHomesArePrivate"),
		},
	}
}
