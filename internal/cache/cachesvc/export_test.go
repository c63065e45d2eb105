package cachesvc

var FailuresCache = failuresCache
