# Your scheduler's image, with the static cohort binary added.
FROM my-scheduler
COPY --from=cohort /usr/local/bin/cohort /usr/local/bin/
