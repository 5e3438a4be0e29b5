"""The operator that runs in the pod."""

import logging
from typing import Any

import kopf
import kubernetes


@kopf.on.create("entries")
def create(name: str, namespace: str, spec: kopf.Spec, **_: Any) -> dict[str, str]:
    child = {"metadata": {"name": name, "labels": {"app": "entry"}}, "data": {"number": str(spec["number"])}}
    kopf.adopt(child)
    try:
        kubernetes.client.CoreV1Api().create_namespaced_config_map(namespace, child)
    except kubernetes.client.ApiException as error:
        # The predecessor may have lost power between this request and the update of the status.
        if error.status != 409:
            raise
    return {"configMap": name}


@kopf.on.delete("entries")
def delete(logger: logging.Logger, **_: Any) -> None:
    """Kopf adds its finalizer only for a handler of deletions."""
    logger.info("finalized")
