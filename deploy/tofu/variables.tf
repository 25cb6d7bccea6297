variable "image" {
  description = "The image that you built from the repository's Dockerfile."
  type        = object({ repository = string, tag = string })
}

variable "name" {
  description = "Name of the release, and prefix of its objects. Changing it replaces the cluster with an empty one."
  type        = string
  default     = "stoa"
}

variable "namespace" {
  description = "Kubernetes namespace. Changing it replaces the cluster with an empty one."
  type        = string
  default     = "stoa"
}

variable "create_namespace" {
  description = "Create the namespace if it is missing. It is never deleted, because it holds the volume claims."
  type        = bool
  default     = true
}

variable "availability_zones" {
  description = "Availability zones for Stoa's zones a, b and c. Set them in production; otherwise two zones may share one."
  type        = list(string)
  default     = null

  validation {
    condition     = var.availability_zones == null ? true : length(var.availability_zones) == 3 && length(toset(var.availability_zones)) == 3
    error_message = "availability_zones must list three different zones."
  }
}

variable "availability_zone_ids" {
  description = "The AWS IDs of the same three zones, such as use1-az4. Applications can then set STOA_ZONE to an ID."
  type        = list(string)
  default     = null

  validation {
    condition     = var.availability_zone_ids == null ? true : length(var.availability_zone_ids) == 3 && length(toset(var.availability_zone_ids)) == 3
    error_message = "availability_zone_ids must list three different zones."
  }
}

variable "clients" {
  description = "Principals that get a client certificate, in addition to admin."
  type        = list(string)
  default     = ["app"]
}

variable "cluster_domain" {
  description = "DNS domain of the Kubernetes cluster."
  type        = string
  default     = "cluster.local"
}

variable "values" {
  description = "Other chart values, as YAML documents. Later ones take precedence."
  type        = list(string)
  default     = []
}

variable "wait" {
  description = "Wait until the controller is ready. It starts or upgrades the nodes afterwards."
  type        = bool
  default     = true
}
