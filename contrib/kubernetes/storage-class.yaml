# Example storage class for AWS. Use SSDs, because every write waits for an fsync. Volumes are retained when their
# claim is deleted. To use it with the chart: --set storage.className=redraft
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: redraft
provisioner: ebs.csi.aws.com
parameters:
  type: gp3
reclaimPolicy: Retain
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
