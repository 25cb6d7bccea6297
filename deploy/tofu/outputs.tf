locals {
  # These refer to the release, so that resources that use an output are created after it.
  name   = helm_release.this.name
  domain = "${helm_release.this.namespace}.svc.${var.cluster_domain}"
}

output "seeds" {
  description = "STOA_SEEDS for applications in the Kubernetes cluster."
  value       = join(",", [for zone in local.zones : "${local.name}-shared-${zone}-0.${local.name}-nodes.${local.domain}:7001"])
}

output "url" {
  description = "The HTTP API, inside the Kubernetes cluster."
  value       = "https://${local.name}.${local.domain}:8080"
}

output "zone_urls" {
  description = "The HTTP API of each zone. These do not fail over to other zones."
  value       = { for zone in local.zones : zone => "https://${local.name}-zone-${zone}.${local.domain}:8080" }
}

output "client_secrets" {
  description = "Name of each principal's Secret. The keys themselves never enter the state."
  value       = { for principal in setunion(var.clients, ["admin"]) : principal => "${local.name}-client-${replace(principal, "_", "-")}" }
}
