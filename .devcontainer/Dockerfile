# A machine for the course (docs/course.md). The runArgs in devcontainer.json lift what keeps a container from creating user
# namespaces and from mounting /proc in them.
FROM golang:1.26-bookworm
RUN apt-get update \
 && apt-get install -y --no-install-recommends conntrack curl iproute2 iputils-ping less nano nftables procps python3 tcpdump \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --create-home --shell /bin/bash student
ENV LANG=C.UTF-8
