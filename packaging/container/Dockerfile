# Contains only the programs and their shared libraries, so the build downloads nothing. `packaging/image` assembles the
# build context, including this file.
FROM scratch
COPY root/ /
# State, logs and replicas. A node that loses this volume rejoins as a new member.
WORKDIR /data
VOLUME /data
EXPOSE 60051
ENTRYPOINT ["/bin/overlay"]
CMD ["node", "--log-to-stderr"]
