import com.hazelcast.config.Config;
import com.hazelcast.core.Hazelcast;

/** Starts a member of Hazelcast, and prints the address that it has chosen. It contacts no other host. */
public final class Client {
    private Client() {}

    public static void main(String[] arguments) {
        var config = new Config();
        config.setProperty("hazelcast.phone.home.enabled", "false");
        config.setProperty("hazelcast.logging.type", "none");
        var join = config.getNetworkConfig().getJoin();
        join.getAutoDetectionConfig().setEnabled(false);
        join.getMulticastConfig().setEnabled(false);
        var member = Hazelcast.newHazelcastInstance(config);
        System.out.println(member.getCluster().getLocalMember().getAddress().getHost());
        member.getLifecycleService().terminate();
    }
}
