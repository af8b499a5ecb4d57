import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;

/**
 * MQTT clients that connect as Paho Java does by default, which Debian does not have: to the one address that the JVM gives for a name,
 * with a pause that doubles from one second. Arguments: ID_PREFIX HOST COUNT
 */
public class OneAddress {
    public static void main(String[] arguments) {
        for (int number = 0; number < Integer.parseInt(arguments[2]); number++) {
            byte[] id = (arguments[0] + number).getBytes();
            new Thread(() -> stayConnected(arguments[1], id)).start();
        }
    }

    static void stayConnected(String host, byte[] id) {
        for (long pauseMs = 1000; ; pauseMs = Math.min(2 * pauseMs, 128_000)) {
            try (Socket socket = new Socket()) {
                socket.connect(new InetSocketAddress(host, 1883), 30_000);
                // A CONNECT of MQTT 3.1.1 without a keep-alive.
                byte[] head = {0x10, (byte) (12 + id.length), 0, 4, 'M', 'Q', 'T', 'T', 4, 2, 0, 0, 0, (byte) id.length};
                socket.getOutputStream().write(head);
                socket.getOutputStream().write(id);
                while (socket.getInputStream().read() >= 0) pauseMs = 1000;
            } catch (IOException error) {
                System.out.println(error);
            }
            try {
                Thread.sleep(pauseMs);
            } catch (InterruptedException error) {
                return;
            }
        }
    }
}
