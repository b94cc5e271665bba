# A site whose tasks run on private nodes, and that only the edge nodes expose.
#
# In a cluster of at least two nodes, select the edge nodes and deploy:
#
#   ctl node update --label-add edge=true node-1
#   ctl cluster update --edge-nodes node.labels.edge==true
#   examples/images/load.sh edge
#   ctl stack deploy -f examples/edge/compose.yml
#
# Only node-1 answers on port 8095, and "ctl service logs edge_web" shows the address of each client.
# "ctl cluster update --edge-nodes all" opens the port on every node again.
services:
  web:
    image: python
    command: python3 -u -m http.server 8000 --directory /tmp
    stop_signal: SIGINT
    ports: ["8095:8000"]
    deploy:
      replicas: 2
      placement:
        constraints: [node.labels.edge!=true]
