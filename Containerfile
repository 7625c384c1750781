# Image with only the static program, see docs/setup/install.md. packaging/pack builds it, without network, from a folder in
# which that program has the name `lictor`.
FROM scratch
COPY lictor /lictor
# `lictor init` writes into the volume, and other commands find the token of the host there.
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/ LICTOR_VOLUME=/data
# The files of `lictor init`, or the state of an agent that runs with -data-dir=/data.
VOLUME /data
WORKDIR /data
# Requests between agents; gossip in the datacenter and between datacenters; HTTP; DNS
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8500 8600 8600/udp
# Fails if the agent does not respond on its HTTP port. CONSUL_HTTP_ADDR can set another address.
HEALTHCHECK --start-period=10s CMD ["/lictor", "info"]
ENTRYPOINT ["/lictor"]
# This agent listens only on the loopback interface of the container.
CMD ["agent", "-dev"]
