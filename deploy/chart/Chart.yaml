apiVersion: v2
name: kontiki
description: A consensus store with etcd's API
type: application
version: 0.6.0
appVersion: 0.6.0
