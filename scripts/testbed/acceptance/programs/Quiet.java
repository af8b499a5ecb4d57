import org.eclipse.paho.client.mqttv3.MqttClient;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * Paho Java with its default options. It sends itself a message, is quiet for a while, and sends another one. It fails if it has lost its
 * connection. Arguments: URL CA_FILE QUIET_SECONDS
 */
public class Quiet {
    public static void main(String[] arguments) {
        try {
            talk(arguments[0], arguments[1], Integer.parseInt(arguments[2]));
        } catch (Exception error) {
            error.printStackTrace();
            // The threads of the library would keep the process alive.
            System.exit(1);
        }
    }

    static void talk(String url, String caFile, int quietSeconds) throws Exception {
        MqttConnectOptions options = new MqttConnectOptions();
        if (url.startsWith("wss:")) {
            options.setSocketFactory(trusting(caFile).getSocketFactory());
        }
        MqttClient client = new MqttClient(url, MqttClient.generateClientId(), new MemoryPersistence());
        client.connect(options);
        Semaphore echoes = new Semaphore(0);
        client.subscribe(client.getClientId(), (topic, message) -> echoes.release());
        for (int pauseSeconds : new int[] {0, quietSeconds}) {
            TimeUnit.SECONDS.sleep(pauseSeconds);
            client.publish(client.getClientId(), new byte[1000], 1, false);
            if (!echoes.tryAcquire(20, TimeUnit.SECONDS)) {
                throw new IllegalStateException("the message has not come back");
            }
        }
        client.disconnect();
        client.close();
        System.out.println(url + ": connected after " + quietSeconds + " quiet seconds");
    }

    static SSLContext trusting(String caFile) throws Exception {
        KeyStore authorities = KeyStore.getInstance(KeyStore.getDefaultType());
        authorities.load(null, null);
        try (FileInputStream file = new FileInputStream(caFile)) {
            authorities.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(authorities);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }
}
