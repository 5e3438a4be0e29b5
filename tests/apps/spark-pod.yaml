# The template of the driver and the executors. The command replaces the entry point of Spark's
# image, which PyPI's package lacks. Spark passes the role as the first argument.
apiVersion: v1
kind: Pod
spec:
  containers:
    - name: spark
      env: [{name: SPARK_HOME, value: /usr/local/spark}]
      command:
        - bash
        - -c
        - |
          if [ "$0" = driver ]; then
            exec $SPARK_HOME/bin/spark-submit --deploy-mode client --conf spark.driver.bindAddress=$SPARK_DRIVER_BIND_ADDRESS "$@"
          fi
          options=()
          for name in ${!SPARK_JAVA_OPT_@}; do options+=("${!name}"); done
          exec java "${options[@]}" -Xmx$SPARK_EXECUTOR_MEMORY -cp "$SPARK_HOME/jars/*" \
            org.apache.spark.scheduler.cluster.k8s.KubernetesExecutorBackend --driver-url $SPARK_DRIVER_URL \
            --app-id $SPARK_APPLICATION_ID --executor-id $SPARK_EXECUTOR_ID --cores $SPARK_EXECUTOR_CORES \
            --hostname $SPARK_EXECUTOR_POD_IP --podName $SPARK_EXECUTOR_POD_NAME --resourceProfileId $SPARK_RESOURCE_PROFILE_ID
      volumeMounts: [{name: files, mountPath: /files}]
  volumes: [{name: files, configMap: {name: spark}}]
