# What the backup tests save and restore: a closed project with a grant to an open one.

{kind: project, name: crm, access: {owners: [admin, "key:ops"]}, quota: {requests_per_s: 5000}}
---
{kind: project, name: lab}
---
{kind: entity, name: member, keys: [{name: id, type: Int64}]}
---
kind: feature_group
project: crm
name: profile
version: 1
owner: team-crm
entity: member
event_time: {column: at, unit: s}
late_horizon: 3650d
features:
  - {name: age, type: Int32}
  - {name: city, type: String, default: unknown}
  - {name: note, type: String, personal: true}
  - {name: old, type: Int64}
---
{kind: feature_group, project: lab, name: trial, version: 1, entity: member, event_time: {column: at, unit: s},
 features: [{name: score, type: Int32}]}
---
{kind: grant, project: crm, group: profile@1, features: [age], to: lab}
---
{kind: feature_view, project: crm, name: member, version: 1, entities: [member],
 features: [{group: crm/profile@1, feature: age}, {group: crm/profile@1, feature: city}]}
---
{kind: feature_view, project: lab, name: both, version: 1, entities: [member],
 features: [{group: crm/profile@1, feature: age}, {group: lab/trial@1, feature: score}]}
