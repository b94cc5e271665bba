services: {web: {image: busybox}}
