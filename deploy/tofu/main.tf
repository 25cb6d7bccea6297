# Installs the Helm chart. See docs/operations/gitops.md.

terraform {
  required_version = ">= 1.6"

  required_providers {
    helm = {
      source  = "hashicorp/helm"
      version = "~> 3.1"
    }
  }
}

locals {
  chart        = "${path.module}/../helm/stoa"
  chart_digest = sha256(join("", [for file in sort(fileset(local.chart, "**")) : filesha256("${local.chart}/${file}")]))
  zones        = ["a", "b", "c"]
}

resource "helm_release" "this" {
  name             = var.name
  namespace        = var.namespace
  create_namespace = var.create_namespace
  chart            = local.chart
  wait             = var.wait
  max_history      = 20

  # The provider would otherwise ignore a changed chart whose version is the same.
  description = "Chart ${local.chart_digest}"

  # The module's values come last, because the outputs depend on them.
  values = concat(var.values, [yamlencode({
    fullnameOverride = var.name
    clusterDomain    = var.cluster_domain
    image            = var.image
    tls              = { clients = var.clients }
    zones = [for index, name in local.zones : {
      name = name
      nodeSelector = merge(
        var.availability_zones == null ? {} : { "topology.kubernetes.io/zone" = var.availability_zones[index] },
        var.availability_zone_ids == null ? {} : { "topology.k8s.aws/zone-id" = var.availability_zone_ids[index] },
      )
    }]
  })])

  lifecycle {
    precondition {
      condition = !anytrue([for text in var.values : anytrue([
        can(yamldecode(text).fullnameOverride),
        can(yamldecode(text).clusterDomain),
        can(yamldecode(text).image.repository),
        can(yamldecode(text).image.tag),
        can(yamldecode(text).tls.clients),
        can(yamldecode(text).zones) && var.availability_zones == null,
      ])])
      error_message = "Set fullnameOverride, clusterDomain, image.repository, image.tag, tls.clients and zones with the module's variables, not in values."
    }
  }
}
