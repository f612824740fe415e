apiVersion: v2
name: quorate
description: The nodes of one Quorate home or custodian. See docs/operations/install.md.
version: 0.1.0
# For `ordinals` in a StatefulSet.
kubeVersion: ">=1.31.0-0"
