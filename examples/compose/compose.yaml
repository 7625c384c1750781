name: lictor

x-lictor: &lictor
  image: lictor:0.5.0

x-server: &server
  <<: *lictor
  restart: unless-stopped
  healthcheck:
    test: [CMD, lictor, info]
    interval: 3s
    start_period: 1m

services:
  # Creates the datacenter in the volume of the first server. Later runs change nothing.
  init:
    <<: *lictor
    command: init -node=oak -client=0.0.0.0
    volumes: [oak:/data]

  oak:
    <<: *server
    command: agent -config-dir=/data
    depends_on: {init: {condition: service_completed_successfully}}
    volumes: [oak:/data, invitations:/invitations]
    networks: {default: {ipv4_address: 172.30.53.11}}

  # These read the invitation only at their first start.
  elm:
    <<: *server
    command: agent -node=elm -client=0.0.0.0 -data-dir=/data -invitation-file=/invitations/servers
    volumes: [elm:/data, invitations:/invitations:ro]
    networks: {default: {ipv4_address: 172.30.53.12}}

  yew:
    <<: *server
    command: agent -node=yew -client=0.0.0.0 -data-dir=/data -invitation-file=/invitations/servers
    volumes: [yew:/data, invitations:/invitations:ro]
    networks: {default: {ipv4_address: 172.30.53.13}}

# The addresses are fixed, because servers that all move at once cannot find each other.
networks:
  default:
    ipam:
      config: [{subnet: 172.30.53.0/24, ip_range: 172.30.53.128/25}]

volumes: {oak: {}, elm: {}, yew: {}, invitations: {}}
