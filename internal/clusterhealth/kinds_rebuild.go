package clusterhealth

// RebuildRequired means that a node has left the cluster because its data cannot be trusted.
var RebuildRequired = define("rebuild-required", DisablesNode)
