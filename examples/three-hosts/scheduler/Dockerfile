# Your scheduler's image, with the static cohort binary and its licenses added.
FROM my-scheduler
COPY --from=cohort /usr/local/bin/cohort /usr/local/bin/
COPY --from=cohort /usr/share/doc/cohort /usr/share/doc/cohort
