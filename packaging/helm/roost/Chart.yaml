apiVersion: v2
name: roost
description: A replicated, clustered mail store with IMAP, JMAP, POP3, LMTP and Sieve
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
# A StatefulSet deletes the claims of removed pods from this version on.
kubeVersion: ">=1.27.0-0"
